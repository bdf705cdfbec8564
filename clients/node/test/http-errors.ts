import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import axios, { type AxiosError } from "axios";

export const SECRET = "hunter2";

const server = createServer((request, response) => {
  if (request.url === "/reset") return void request.socket.destroy();
  response.writeHead(402, { "content-type": "application/json", connection: "close" });
  response.end(JSON.stringify({ error: { code: "card_declined", detail: SECRET } }));
});
const url = once(server.listen(0, "127.0.0.1").unref(), "listening").then(
  () => `http://127.0.0.1:${(server.address() as AddressInfo).port}`,
);

/**
 * Requests that fail with the real errors of HTTP clients, and what a processor usually reads from
 * each.
 */
export const HTTP_ERRORS = {
  axios: {
    fail: async () => axios.get(await url, { proxy: false, headers: { authorization: SECRET } }),
    read(error: unknown) {
      const { response } = error as AxiosError<{ error: { code: string } }>;
      return `${axios.isAxiosError(error)} ${response?.status} ${response?.data.error.code}`;
    },
  },
  fetch: {
    fail: async () => fetch(`${await url}/reset`),
    read: (error: unknown) =>
      `${error instanceof TypeError} ${(error as { cause?: { code: string } }).cause?.code}`,
  },
  response: {
    fail: async () => Promise.reject(new Error("declined", { cause: await fetch(await url) })),
    read: (error: unknown) =>
      `${(error as { cause?: Response }).cause?.status} ${(error as { cause?: Response }).cause?.ok}`,
  },
};
