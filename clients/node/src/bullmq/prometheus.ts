/**
 * Formats a queue's counts under BullMQ's metric names, so that existing dashboards keep working.
 */
export function toPrometheusText(
  queue: string,
  extraLabels: Record<string, string>,
  counts: Record<string, number>,
  totals: { completed: number; failed: number },
): string {
  const sample = (metric: string, labels: object, value: number) => {
    const pairs = Object.entries({ queue, ...labels, ...extraLabels }).map(
      ([name, text]) =>
        `${name}="${String(text).replace(/["\\]/g, "\\$&").replaceAll("\n", "\\n")}"`,
    );
    return `${metric}{${pairs.join(", ")}} ${value}`;
  };
  const header = (metric: string, type: string, help: string) => [
    `# HELP ${metric} ${help}`,
    `# TYPE ${metric} ${type}`,
  ];
  return [
    ...header("bullmq_job_count", "gauge", "Number of jobs in the queue by state"),
    ...Object.entries(counts).map(([state, count]) => sample("bullmq_job_count", { state }, count)),
    ...(["completed", "failed"] as const).flatMap((state) => [
      ...header(`bullmq_job_${state}_total`, "counter", `Total number of ${state} jobs`),
      sample(`bullmq_job_${state}_total`, {}, totals[state]),
    ]),
  ].join("\n");
}
