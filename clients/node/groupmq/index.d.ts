export * from "@anvilmq/client/groupmq";
