// Runs Medusa's event bus and workflow engine, which keep their own data in Redis and PostgreSQL.
const { setTimeout: sleep } = require("node:timers/promises");
const { MedusaApp, MedusaAppMigrateUp } = require("@medusajs/framework/modules-sdk");
const { Modules } = require("@medusajs/framework/utils");
const {
  createStep,
  createWorkflow,
  StepResponse,
  WorkflowResponse,
} = require("@medusajs/framework/workflows-sdk");

const { REDIS_URL: redisUrl, DATABASE_URL: clientUrl } = process.env;
const options = {
  workerMode: "shared",
  injectedDependencies: { logger: console },
  sharedResourcesConfig: { database: { clientUrl, driverOptions: { connection: { ssl: false } } } },
  modulesConfig: {
    [Modules.EVENT_BUS]: {
      resolve: require.resolve("@medusajs/event-bus-redis"),
      options: { redisUrl },
    },
    [Modules.WORKFLOW_ENGINE]: {
      resolve: require.resolve("@medusajs/workflow-engine-redis"),
      options: { redis: { redisUrl } },
    },
  },
};
const observed = { charges: 0, deliveries: 0, internalEvents: 0, isCompensated: false };

const charge = createStep({ name: "charge", maxRetries: 1, retryInterval: 1 }, async () => {
  if (++observed.charges === 1) throw new Error("declined");
  return new StepResponse("charged");
});
// This step waits for a confirmation that never comes, so only a delayed job can end it.
const confirm = createStep(
  { name: "confirm", async: true, timeout: 1 },
  async () => {},
  async () => {
    observed.isCompensated = true;
  },
);
createWorkflow({ name: "retried", retentionTime: 600 }, () => new WorkflowResponse(charge()));
createWorkflow({ name: "timed-out", retentionTime: 600 }, () => new WorkflowResponse(confirm()));

async function until(condition) {
  for (const deadline = Date.now() + 60_000; !(await condition()); await sleep(100)) {
    if (Date.now() > deadline)
      throw new Error(`timed out waiting for ${condition}: ${JSON.stringify(observed)}`);
  }
}

async function runWorkflow(engine, name) {
  await engine.run(name, { transactionId: `order-${name}`, throwOnError: false });
  await until(async () => {
    const [execution] = await engine.listWorkflowExecutions({ workflow_id: name });
    observed[name] = execution?.state;
    return ["done", "reverted", "failed"].includes(execution?.state);
  });
}

async function main() {
  await MedusaAppMigrateUp(options);
  const app = await MedusaApp(options);
  await app.onApplicationStart();

  const bus = app.modules[Modules.EVENT_BUS];
  bus.subscribe("order.placed", async () => {
    if (++observed.deliveries === 1) throw new Error("the mail server is down");
  });
  bus.subscribe("order.indexed", async () => observed.internalEvents++);
  await bus.emit({ name: "order.placed", data: { id: 7 } }, { attempts: 2 });
  await bus.emit({ name: "order.indexed", data: { id: 7 } }, { internal: true });
  await until(() => observed.deliveries === 2 && observed.internalEvents === 1);

  await runWorkflow(app.modules[Modules.WORKFLOW_ENGINE], "retried");
  await runWorkflow(app.modules[Modules.WORKFLOW_ENGINE], "timed-out");
  await app.onApplicationPrepareShutdown();
  await app.onApplicationShutdown();
  console.log(JSON.stringify(observed));
}

// Medusa leaves its database connections open.
main().then(() => process.exit(0));
