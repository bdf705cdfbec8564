import { decodeLeniently, rejectLosses, toJson, type Untyped } from "../common/payloads";
import { string } from "../common/validation";
import * as api from "../generated/api";
import type { Request } from "../transport/codec";
import type { Connection } from "../transport/connection";

/** The record of an approval or a rejection. */
export interface Decision {
  approved: boolean;
  /** The name of the token that decided, or "" if authentication is disabled. */
  tokenName: string;
  decidedAt: number;
}

/**
 * A step that is waiting for a decision. `inputs` and `nextSteps` each cover up to 20 steps. They
 * omit data that is larger than 64 KiB, or is in a queue that the token cannot read.
 */
export class Approval {
  readonly #connection: Connection;
  /** The step's job ID. */
  readonly id: string;
  /** The step's name. Inside a template step, it is a path such as "deploy.approve". */
  readonly step: string;
  readonly flowId: string;
  readonly flowName: string;
  readonly flowLabels: Record<string, string>;
  readonly startedAt: number;
  /** When the step times out, if it has a timeout. */
  readonly expiresAt: number | undefined;
  /** The results of the completed steps that it depends on, by name. */
  readonly inputs: Record<string, Untyped>;
  /** The payloads of the steps that wait for it, by name. Their references are not resolved yet. */
  readonly nextSteps: Record<string, Untyped>;

  /** @internal */
  constructor(connection: Connection, message: api.Approval) {
    this.#connection = connection;
    this.id = message.jobId;
    this.step = message.step;
    this.flowId = message.flowId;
    this.flowName = message.flowName;
    this.flowLabels = message.flowLabels;
    this.startedAt = message.startedAtMs;
    this.expiresAt = message.expiresAtMs || undefined;
    this.inputs = decodeAll(message.inputs.filter(({ state }) => state === api.JobState.COMPLETED));
    this.nextSteps = decodeAll(message.nextSteps);
  }

  /**
   * Completes the step, with `value` as its result. The broker refuses the value false.
   *
   * @throws AnvilError with the reason JOB_STATE if the step was rejected, has ended, or was
   *   retried since it was listed.
   */
  async approve(value: unknown = true): Promise<Decision> {
    const approveJson = toJson(value, "value", rejectLosses);
    return decide(this.#connection, { jobId: this.id, ifStartedAtMs: this.startedAt, approveJson });
  }

  /**
   * Cancels the step. Unless it is optional, the steps that need it are skipped and the flow fails.
   */
  reject(reason = ""): Promise<Decision> {
    return decide(this.#connection, {
      jobId: this.id,
      ifStartedAtMs: this.startedAt,
      rejectReason: reason,
    });
  }
}

/** @internal */
export async function decide(
  connection: Connection,
  request: Request<"DecideApproval">,
): Promise<Decision> {
  string(request.approveJson ?? request.rejectReason, "reason");
  const { decision } = await connection.call("DecideApproval", request);
  const { approved, tokenName, decidedAtMs } = decision as api.Decision;
  return { approved, tokenName, decidedAt: decidedAtMs };
}

/** @internal */
export async function listApprovals(
  connection: Connection,
  filter: Request<"ListApprovals">,
  limit: number,
): Promise<Approval[]> {
  const messages: api.Approval[] = [];
  const request = { ...filter, includeData: true, pageSize: Math.min(limit, 100) };
  for await (const page of connection.pages("ListApprovals", request)) {
    if (messages.push(...page.approvals) >= limit) break;
  }
  return messages.slice(0, limit).map((message) => new Approval(connection, message));
}

function decodeAll(steps: api.StepData[]): Record<string, unknown> {
  const shown = steps.filter(({ omitted }) => !omitted);
  return Object.fromEntries(
    shown.map(({ step, data, contentType }) => [step, decodeLeniently(data, contentType)]),
  );
}
