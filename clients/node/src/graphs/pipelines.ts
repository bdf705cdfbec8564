import { Graph, Step, type StepJob } from "./graph";

/** A job of a `chain` or `parallel`. Without `data`, it receives the previous result. */
export type PipelineJob = Pick<StepJob, "queueName" | "prefix" | "data" | "opts"> & {
  name: string;
};
/** @internal The steps whose results make up the result of a pipeline, in the same nesting. */
export type Shape = Step | Shape[];

/** Jobs that run one after another or at the same time. Add it with `FlowProducer.addGraph`. */
export class Pipeline {
  /** @internal */
  constructor(
    readonly kind: "chain" | "parallel",
    readonly members: (PipelineJob | Pipeline)[],
  ) {}

  /** @internal */
  toGraph(): { graph: Graph; shape: Shape } {
    const graph = new Graph(this.kind);
    return { graph, shape: addMember(graph, this, { last: [] }).shape };
  }
}

/**
 * Runs jobs one after another, passing each result to the next job. The flow's result is that of
 * the last job.
 */
export function chain(
  first: PipelineJob | Pipeline,
  ...others: (PipelineJob | Pipeline)[]
): Pipeline {
  return new Pipeline("chain", [first, ...others]);
}

/** Runs jobs at the same time. The result is the array of their results, in order. */
export function parallel(...members: (PipelineJob | Pipeline)[]): Pipeline {
  return new Pipeline("parallel", members);
}

/** @internal Replaces each step of a shape. */
export function mapShape(shape: Shape, replace: (step: Step) => unknown): unknown {
  return shape instanceof Step ? replace(shape) : shape.map((part) => mapShape(part, replace));
}

/** The result of a member, and the steps that finish it. */
interface Ending {
  shape: Shape;
  last: Step[];
}

function addMember(
  graph: Graph,
  member: PipelineJob | Pipeline,
  previous: { shape?: Shape; last: Step[] },
): Ending {
  if (member instanceof Pipeline && member.kind === "chain")
    return member.members.reduce(
      (ending, link) => addMember(graph, link, ending),
      previous,
    ) as Ending;
  if (member instanceof Pipeline) {
    const branches = member.members.map((branch) => addMember(graph, branch, previous));
    const last = branches.flatMap((branch) => branch.last);
    return {
      shape: branches.map((branch) => branch.shape),
      last: last.length ? last : previous.last,
    };
  }
  if (typeof member?.name !== "string")
    throw new TypeError("chain and parallel need jobs with a queueName and a name");
  const name = `${graph.size + 1}-${member.name.replace(/[^\w-]/g, "_").slice(0, 50)}`;
  const data =
    member.data === undefined
      ? previous.shape && mapShape(previous.shape, (step) => step.result)
      : member.data;
  const step = graph.step(name, { ...member, data, dependsOn: previous.last });
  return { shape: step, last: [step] };
}
