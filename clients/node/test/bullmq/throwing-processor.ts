// A processor that throws the value that its job's name selects, the first time that the job starts.
import { runInNewContext } from "node:vm";

const RATE_LIMIT_MESSAGE = "bullmq:rateLimitExceeded";

export const THROWN = {
  string: "declined",
  number: 42,
  array: ["declined", "expired"],
  "object with a message": { message: "declined", code: 7 },
  "object with a stack": { name: "ApiError", message: "declined", stack: "at the remote service" },
  "object with toString": { toString: () => "declined" },
  "unrecoverable object": { name: "UnrecoverableError", message: "declined" },
  "error from another realm": runInNewContext('new Error("declined")'),
  "rate limit as a string": RATE_LIMIT_MESSAGE,
  "rate limit as an object": { message: RATE_LIMIT_MESSAGE },
  "rate limit as an ordinary error": new Error(RATE_LIMIT_MESSAGE),
  "object without a message": { code: 7, headers: { authorization: "Bearer secret" } },
  "unreadable object": {
    get message() {
      throw new Error("not readable");
    },
  },
};

export default async function run(job: { name: string; attemptsStarted: number }) {
  if (job.attemptsStarted === 1) throw THROWN[job.name as keyof typeof THROWN];
}
