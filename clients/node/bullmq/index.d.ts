export * from "@anvilmq/client/bullmq";
