// Fake timers in an application's tests replace both the globals and these modules' exports, so
// keep the originals.
import timers from "node:timers";
import promises from "node:timers/promises";

export { performance } from "node:perf_hooks";
export const { clearInterval, clearTimeout, setImmediate, setInterval, setTimeout } = timers;
export const { setImmediate: nextIteration, setTimeout: sleep } = promises;
