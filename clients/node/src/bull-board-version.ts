// The package accepts any version of Bull Board, so that it can be installed in a project that does
// not use the adapter.
import { BaseAdapter } from "@bull-board/api/dist/queueAdapters/base.js";

if (!("supportsJobSchedulerRun" in BaseAdapter.prototype)) {
  throw new Error(
    "AnvilMQAdapter needs Bull Board 9.10.1 or newer. Upgrade every @bull-board package.",
  );
}
