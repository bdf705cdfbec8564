import { type Init, rejectLosses, toJson } from "../common/payloads";
import { anyObject, check, integer, oneOf, shape, text } from "../common/validation";
import * as api from "../generated/api";
import type { GraphMessage } from "./graph";
import { PATH, Reference } from "./references";

export interface TemplateOptions {
  /**
   * The type of each required parameter and the default value of each optional one, such as
   * `{ day: String, parts: 2 }`. The types are String, Number, Boolean, Object and Array.
   */
  params?: Record<string, unknown>;
  description?: string;
  /**
   * With "newRuns", the default, each run keeps the nested templates that existed when it started.
   * With "allRuns", a step uses the one that is current when it starts.
   */
  updatePolicy?: "allRuns" | "newRuns";
  /** Limits how many runs can be in progress. Other runs wait in line for a slot. */
  concurrency?: TemplateConcurrency;
}

export interface TemplateConcurrency {
  /** The maximum number of runs at a time, up to 1,000. Defaults to 1. */
  limit?: number;
  /** A parameter, such as `param("database")`. Each value has its own slots. */
  key?: Reference;
  /**
   * Templates with the same name share their slots. It needs a token that is authorized for every
   * queue.
   */
  name?: string;
  /** How many milliseconds a run waits for a slot before it fails. Defaults to one day. */
  timeout?: number;
}

const { STRING, NUMBER, BOOLEAN, OBJECT, ARRAY } = api.ParameterType;
const TYPES = new Map<unknown, api.ParameterType>([
  [String, STRING],
  [Number, NUMBER],
  [Boolean, BOOLEAN],
  [Object, OBJECT],
  [Array, ARRAY],
]);
const checkOptions = shape<TemplateOptions>({
  params: anyObject,
  description: text,
  updatePolicy: oneOf("allRuns", "newRuns"),
  concurrency: shape<TemplateConcurrency>({
    limit: integer(1, 1000),
    key: check('a reference, such as param("database")', (value) => value instanceof Reference),
    name: text,
    timeout: integer(1, Number.MAX_SAFE_INTEGER),
  }),
});

/**
 * Builds a template whose jobs arrive exactly as they would from `addGraph`, apart from their
 * references.
 */
export function toTemplate(
  name: string,
  graph: GraphMessage,
  options: TemplateOptions,
): Init<api.FlowTemplate> {
  text(name, "name");
  checkOptions(options, "options");
  const parameters = Object.entries(options.params ?? {}).map(([name, value]) => {
    const isRequired = typeof value === "function";
    const type = TYPES.get(isRequired ? value : value?.constructor);
    if (!type)
      throw new TypeError(
        `options.params.${name}: must be String, Number, Boolean, Object, Array or such a value`,
      );
    return {
      name,
      type,
      defaultJson: isRequired ? undefined : toJson(value, `options.params.${name}`, rejectLosses),
    };
  });
  const escaped = {
    labels: escapeValues(graph.labels),
    steps: escapeSteps(graph.steps),
    finallySteps: escapeSteps(graph.finallySteps),
  };
  const { description } = options;
  const updatePolicy =
    options.updatePolicy === "allRuns" ? api.UpdatePolicy.ALL_RUNS : api.UpdatePolicy.NEW_RUNS;
  const concurrency = options.concurrency && toConcurrency(options.concurrency);
  return {
    name,
    description,
    parameters,
    updatePolicy,
    concurrency,
    root: { graph: { ...graph, ...escaped } },
  };
}

function toConcurrency({
  limit,
  key,
  name,
  timeout,
}: TemplateConcurrency): Init<api.TemplateConcurrency> {
  return { limit, key: key && `$(${key[PATH]})`, name, timeoutMs: timeout };
}

/** Escapes the fields in which only a template has placeholders. Payloads are already escaped. */
function escapeSteps(steps: GraphMessage["steps"]): GraphMessage["steps"] {
  return steps.map(({ job, ...step }) => {
    if (!job) return step;
    const { groupId, idempotencyKey, customId, headers, labels } = job;
    const maps = { headers: escapeValues(headers), labels: escapeValues(labels) };
    return {
      ...step,
      job: { ...job, ...escapeValues({ groupId, idempotencyKey, customId }), ...maps },
    };
  });
}

function escapeValues(values: Record<string, string | undefined> = {}): Record<string, string> {
  const entries = Object.entries(values ?? {}).filter(
    (entry): entry is [string, string] => typeof entry[1] === "string",
  );
  return Object.fromEntries(
    entries.map(([key, value]) => [key, value.replaceAll("$(", () => "$$(")]),
  );
}
