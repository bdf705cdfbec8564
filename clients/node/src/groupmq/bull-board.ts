import type { AnvilMQAdapter } from "../bull-board";
import type { Untyped } from "../common/payloads";
import type { Queue } from "./queue";

export interface GroupMQBullBoardAdapterOptions {
  readOnlyMode?: boolean;
  prefix?: string;
  delimiter?: string;
  description?: string;
  displayName?: string;
}

export type BullBoardGroupMQAdapter<_T = Untyped> = AnvilMQAdapter;

/**
 * Shows a queue in Bull Board. That package is optional, so it is loaded only when an adapter is
 * created.
 */
export const BullBoardGroupMQAdapter = function createAdapter(
  queue: Queue,
  options?: GroupMQBullBoardAdapterOptions,
) {
  return new (loadAdapter())(queue.client, options);
} as unknown as new <T = Untyped>(
  queue: Queue<T>,
  options?: GroupMQBullBoardAdapterOptions,
) => AnvilMQAdapter;

function loadAdapter(): typeof AnvilMQAdapter {
  try {
    return require("../bull-board").AnvilMQAdapter;
  } catch (cause) {
    // Bundlers accept a missing optional package only inside a try block.
    const reason = (cause as Error).message.split("\n")[0];
    throw new Error(
      `BullBoardGroupMQAdapter cannot load @bull-board/api 9.10.1 or newer: ${reason}`,
      { cause },
    );
  }
}
