// Entry point of the watchdog thread. It renews a worker's leases when the worker stops sending
// updates.
import { type MessagePort, parentPort } from "node:worker_threads";
import { chunks } from "../transport/batches";
import type { Connection } from "../transport/connection";
import type { Settings } from "../transport/settings";
import type { LeaseUpdate } from "./watchdog";

const CHECK_EVERY_MS = 100;
/** Take over early, to leave time for loading gRPC and connecting. */
const MAX_SILENCE_MS = 1000;

parentPort?.on("message", ({ settings, port }: { settings: Settings; port: MessagePort }) => {
  let connection: Connection | undefined;
  let updates: LeaseUpdate[] = [];
  let intervalMs = MAX_SILENCE_MS;
  let lastActiveAt = performance.now();

  function renewIfBlocked(): void {
    if (!updates.length || performance.now() - lastActiveAt < intervalMs) return;
    lastActiveAt = performance.now();
    // Most processes never block for this long, so they do not pay for a second copy of gRPC.
    const transport: typeof import("../transport/connection") = require("../transport/connection");
    connection ??= new transport.Connection(settings);
    const lines = updates.flatMap(({ leases }) => leases.trimEnd().split("\n"));
    const held = lines
      .map((line) => line.split("\t"))
      .map(([jobId, leaseToken]) => ({ jobId, leaseToken }));
    // The next check repeats a failed renewal. The worker learns about lost leases from its own
    // stream.
    for (const leases of chunks(held)) connection.send("RenewLeases", { leases }).catch(() => {});
  }

  const timer = setInterval(renewIfBlocked, CHECK_EVERY_MS);
  port.on("message", (update: LeaseUpdate) => {
    if (update.replace) {
      updates = [];
      intervalMs = MAX_SILENCE_MS;
      lastActiveAt = performance.now();
    }
    if (update.leases) updates.push(update);
    intervalMs = Math.min(intervalMs, update.renewEveryMs);
  });
  port.on("close", () => {
    clearInterval(timer);
    connection?.close();
  });
});
