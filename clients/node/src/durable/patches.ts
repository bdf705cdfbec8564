import * as api from "../generated/api";
import { checkCheckpointName, permanently, type Run } from "./run";

const { PATCH } = api.CheckpointKind;

/** Decides and saves whether a job uses the new branch after a change to its processor's code. */
export async function patched(run: Run, name: string, isDeprecated: boolean): Promise<boolean> {
  permanently(() => checkCheckpointName(name, "name"));
  run.forbidInStep(name, "be a patch");
  if (run.replay.ended) return run.reportLateBranch(name);
  run.replay.reach(name);
  run.replay.history.patches.delete(name);
  const decision = run.decisions.get(name) ?? decide(run, name, isDeprecated);
  run.decisions.set(name, decision);
  const isTaken = await decision;
  if (isTaken || !isDeprecated) return isTaken;
  return run.hold(
    `the job needs the code from before the patch "${name}". Restore job.patched() and that code.`,
  );
}

async function decide(run: Run, name: string, isDeprecated: boolean): Promise<boolean> {
  const { replay } = run;
  const stored = run.find(PATCH, name);
  let value = stored && Buffer.from(stored.value);
  if (!value) {
    await replay.catchUp();
    await run.checkCanContinue();
    value = Buffer.from(
      replay.history.unreached().length ? "false" : isDeprecated ? "deprecated" : "true",
    );
  }
  if (!stored || stored.abandoned)
    await replay.paused(run.save({ kind: PATCH, name, value, afterTurn: replay.seen }));
  return `${value}` !== "false";
}
