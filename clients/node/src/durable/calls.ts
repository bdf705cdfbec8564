import { status } from "@grpc/grpc-js";
import { AnvilError, describeReason, isTransient, UnrecoverableError } from "../common/errors";
import { decodePayload, type Init, rejectLosses, toJson, truncate } from "../common/payloads";
import * as api from "../generated/api";
import { Batcher } from "../producer/batcher";
import { checkTemplateCall, type FlowJob, type TemplateCall, toNode } from "../producer/flow-nodes";
import { isFinished, readChildren } from "../queries/lookup";
import { MAX_BATCH_ITEMS } from "../transport/batches";
import { isPermanent, permanently, type Run } from "./run";

const { CALL } = api.CheckpointKind;
const { FAILED, PENDING } = api.CheckpointStatus;
const NODE_OVERHEAD_BYTES = 1024;
const MAX_MESSAGE_LENGTH = 512;

type CallNode = Init<api.FlowNode>;
type ChildOutcome = Partial<api.ChildValue> & Pick<api.ChildValue, "state">;
/** A `Graph`, which a higher layer defines. */
interface CalledGraph {
  readonly name: string;
  signal(name: string): unknown;
  /** @internal */
  toMessage(): Init<api.Graph>;
}
export type Callee = FlowJob | TemplateCall | CalledGraph;

/** The child jobs that one run calls. Concurrent calls share their requests. */
export class Calls {
  readonly #batcher: Batcher<CallNode, void>;
  #children: Promise<Map<string, api.ChildValue>> | undefined;

  constructor(private readonly run: Run) {
    this.#batcher = new Batcher(MAX_BATCH_ITEMS, run.connection, async (batch) => {
      try {
        await this.#merge(batch.map(({ item }) => item));
        for (const { resolve } of batch) resolve();
      } catch (error) {
        if (batch.length === 1 || isTransient(error)) throw error;
        // Each call must get its own error.
        for (const { item, resolve, reject } of batch)
          await this.#merge([item]).then(resolve, reject);
      }
    });
  }

  async result(name: string, flow: Callee): Promise<unknown> {
    const { run } = this;
    const afterTurn = await run.reserveWait(name);
    const stored = run.find(CALL, name);
    if (!stored) await this.#add({ ...permanently(() => toCallNode(flow)), key: name });
    else if (stored.status === FAILED) {
      await run.replay.receiveTurn(stored.turn);
      throw this.#failed(stored, stored.turn, stored.error as api.JobError);
    } else if (stored.status !== PENDING) {
      const child = await (stored.turn
        ? this.#replayOutcome(stored)
        : this.#firstOutcome(stored, afterTurn));
      if (child.state === api.JobState.COMPLETED)
        return decodePayload(child.value, child.valueContentType);
      run.leaveHistory(); // The child is running again after a manual retry.
    }
    return run.park({ kind: CALL, name });
  }

  async #replayOutcome(stored: api.Checkpoint): Promise<ChildOutcome> {
    const { name, turn, childJobId } = stored;
    const child = await this.#findChild(stored);
    if (!isFinished(child)) return child; // It has been retried since this run began.
    await this.run.replay.receiveTurn(turn);
    // The child completed once, and has failed since after a manual retry.
    if (child.state !== api.JobState.COMPLETED) throw callError(name, childJobId, errorOf(child));
    return child;
  }

  /** Saves the order in which the processor sees the child end, and the child's failure. */
  async #firstOutcome(stored: api.Checkpoint, afterTurn: number): Promise<ChildOutcome> {
    const { run } = this;
    const { name } = stored;
    const child = await this.#findChild(stored);
    if (!isFinished(child)) return child; // It has been retried since this run began.
    const isCompleted = child.state === api.JobState.COMPLETED;
    const wasSeen = isCompleted && (await run.replay.wasSeen(stored.endedAtMs));
    // A new turn would come after the saved work that depends on this result.
    if (wasSeen && run.replay.isBehind) return child;
    // A call that finished before its caller was cancelled still returns, so that the processor can
    // undo it.
    const wasStopped =
      run.attempt.isStrict && stored.endedAtMs >= (run.replay.compensation?.createdAtMs ?? 0);
    const hasOwnOutcome = isCompleted || (child.state === api.JobState.FAILED && !wasStopped);
    const despiteCancel = !run.replay.cancelTurn && hasOwnOutcome;
    await run.start(name, { order: wasSeen ? 0 : stored.endedAtMs, despiteCancel });
    const turn = run.replay.newTurn();
    const error = isCompleted ? undefined : errorOf(child);
    await run.record(
      { kind: CALL, name, afterTurn, ...(error && { status: FAILED, error }) },
      turn,
    );
    if (error) throw this.#failed(stored, turn, error);
    return child;
  }

  #failed({ name, childJobId }: api.Checkpoint, turn: number, error: SavedError): AnvilError {
    return this.run.failures.add(name, turn, callError(name, childJobId, error));
  }

  async #add(node: CallNode): Promise<void> {
    const { run } = this;
    await run.start(node.key as string);
    const parts = [...specsOf(node).map(({ data }) => data), node.template?.parametersJson];
    const size = parts.reduce(
      (total, part) => total + (part?.length ?? 0) + NODE_OVERHEAD_BYTES,
      0,
    );
    try {
      await run.replay.running(() => run.attempt.asCaller(() => this.#batcher.submit(node, size)));
    } catch (error) {
      if (!isPermanent(error)) return run.refused(error);
      run.leaveHistory();
      throw new UnrecoverableError(error.message, { cause: error });
    }
  }

  async #merge(children: CallNode[]): Promise<void> {
    const { connection, attempt } = this.run;
    const lease = { jobId: attempt.jobId, leaseToken: attempt.leaseToken };
    const cancelWithCaller = attempt.isStrict;
    await connection.call("AddFlowMerge", { lease, children, call: true, cancelWithCaller });
  }

  async #findChild({ name, turn, value, contentType }: api.Checkpoint): Promise<ChildOutcome> {
    // The broker delivers small results with the job.
    if (contentType) return { state: api.JobState.COMPLETED, value, valueContentType: contentType };
    const { run } = this;
    this.#children ??= run.read(async () => {
      return new Map(
        (await readChildren(run.connection, run.attempt.jobId)).map((child) => [child.key, child]),
      );
    });
    const child = (await this.#children).get(name);
    if (child) return child;
    // The earlier outcomes come first, so that a deleted loser does not decide a race.
    await (turn ? run.replay.receiveTurn(turn) : run.replay.wasSeen(Number.POSITIVE_INFINITY));
    throw new UnrecoverableError(
      `the job that call "${name}" added was deleted. Run \`anvilmq job retry --restart\` to start this job afresh.`,
    );
  }
}

/** `type` is the reason of the error that the call throws. */
type SavedError = Pick<api.JobError, "type" | "message">;

function errorOf(child: ChildOutcome): SavedError {
  const message = truncate(
    child.error?.message ?? describeReason(child.finishReason ?? 0),
    MAX_MESSAGE_LENGTH,
  );
  return { type: `JOB_${api.JobState[child.state]}`, message };
}

function callError(name: string, jobId: string, { type, message }: SavedError): AnvilError {
  const metadata = { job_id: jobId };
  return new AnvilError({
    code: status.ABORTED,
    reason: type,
    message: `call "${name}": ${message}`,
    metadata,
  });
}

function toCallNode(callee: Callee): CallNode {
  if (typeof (callee as CalledGraph)?.toMessage === "function")
    return { graph: (callee as CalledGraph).toMessage() };
  if (!(callee as TemplateCall)?.template) return toNode(callee as FlowJob, "job");
  checkTemplateCall(callee, "job");
  const { template, params } = callee as TemplateCall;
  return {
    template: { name: template, parametersJson: toJson(params ?? {}, "job.params", rejectLosses) },
  };
}

function specsOf({ job, graph, children = [] }: CallNode): Init<api.JobSpec>[] {
  const steps = [...(graph?.steps ?? []), ...(graph?.finallySteps ?? [])];
  return [{ job }, ...steps].flatMap((step) => step.job ?? []).concat(children.flatMap(specsOf));
}
