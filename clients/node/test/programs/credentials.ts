// Runs in a directory with the files of a broker that requires mutual TLS and a token.
import assert from "node:assert/strict";
import { once } from "node:events";
import { copyFileSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { Queue } from "@anvilmq/client";
import { closeAfter, setup, startProxy, until } from "../support";

test("a wrong token is an error", async (t) => {
  const connection = { token: "wrong" };
  const { queue, work } = setup(t, { connection });
  await assert.rejects(queue.add("job", null), { reason: "TOKEN_INVALID" });
  assert.equal(
    (
      await once(
        work(() => {}, { connection }),
        "error",
      )
    )[0].reason,
    "TOKEN_INVALID",
  );
});

test("an untrusted broker is rejected until the CA file is replaced", async (t) => {
  copyFileSync("client.crt", "ca.crt");
  const worker = setup(t).work(() => {}, { connection: { caFile: "ca.crt" } });
  assert.match((await once(worker, "disconnected"))[0].message, /self.signed certificate/);
  copyFileSync("server.crt", "ca.crt");
  await worker.waitUntilReady();
});

test("a worker warns of a token that is refused after a lost connection", async (t) => {
  const proxy = await startProxy(
    t,
    process.env.ANVILMQ_URL?.replace("anvilmqs://localhost", "127.0.0.1"),
  );
  copyFileSync("token", "worker-token");
  const connection = { url: `anvilmqs://localhost:${proxy.port}`, tokenFile: "worker-token" };
  const worker = setup(t).work(() => {}, { connection });
  await worker.waitUntilReady();
  writeFileSync("worker-token", "wrong");
  const warnings: string[] = [];
  process.on("warning", ({ message }) => warnings.push(message));
  proxy.reset();
  await until(() =>
    warnings.some((warning) => /^The broker refuses to reconnect: .*token/.test(warning)),
  );
});

test("a producer and a worker follow a token rotation", async (t) => {
  const { queue, work } = setup(t);
  work((job) => job.data);
  assert.equal(await (await queue.add("job", 1)).waitUntilFinished(), 1);
  const token = readFileSync("token", "utf8").trim();
  writeFileSync("token", `${token}-new\n`);
  writeFileSync("tokens.new", readFileSync("tokens.json", "utf8").replace(token, `${token}-new`));
  renameSync("tokens.new", "tokens.json");
  const outdated = closeAfter(t, new Queue(queue.name, { connection: { token } }));
  await until(() => outdated.waitUntilReady().catch(() => true));
  assert.equal(await (await queue.add("job", 2)).waitUntilFinished(), 2);
});
