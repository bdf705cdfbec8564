// The keys of members that the classes share with each other, but not with applications.
// They are symbols, so that an application's subclass cannot replace one by choosing the same name.

// Several classes
export const connection = Symbol("connection");
export const queueName = Symbol("queueName");
export const toJob = Symbol("toJob");

// Queues
export const find = Symbol("find");
export const describe = Symbol("describe");
export const keepsOutcomesForParents = Symbol("keepsOutcomesForParents");
export const addOne = Symbol("addOne");
export const addMany = Symbol("addMany");
export const update = Symbol("update");
export const limitRate = Symbol("limitRate");
export const retryAll = Symbol("retryAll");
export const drainJobs = Symbol("drainJobs");
export const cleanJobs = Symbol("cleanJobs");
export const removeEverything = Symbol("removeEverything");
export const schedulerList = Symbol("schedulerList");
export const upsertScheduler = Symbol("upsertScheduler");
export const store = Symbol("store");
export const storeBulk = Symbol("storeBulk");

// Queue events
export const publish = Symbol("publish");
export const isRunning = Symbol("isRunning");
export const namesOf = Symbol("namesOf");
export const detailsOf = Symbol("detailsOf");

// Workers
export const retriesUnserializable = Symbol("retriesUnserializable");
export const checksResults = Symbol("checksResults");
export const abandonsJobs = Symbol("abandonsJobs");
export const readsSchedulers = Symbol("readsSchedulers");
export const toError = Symbol("toError");
export const onInterrupted = Symbol("onInterrupted");
export const connect = Symbol("connect");
export const start = Symbol("start");
export const hasDelayedOutcomes = Symbol("hasDelayedOutcomes");
export const claim = Symbol("claim");

// Jobs
export const complete = Symbol("complete");
export const fail = Symbol("fail");
export const recordOutcome = Symbol("recordOutcome");
export const owner = Symbol("owner");
export const brokerId = Symbol("brokerId");
export const keepsOutcomeForParent = Symbol("keepsOutcomeForParent");
export const keepsEveryProgress = Symbol("keepsEveryProgress");
export const keepLogLines = Symbol("keepLogLines");
export const reporter = Symbol("reporter");
export const read = Symbol("read");
export const children = Symbol("children");
export const childKey = Symbol("childKey");
export const checkChildren = Symbol("checkChildren");
export const requeue = Symbol("requeue");
export const lock = Symbol("lock");
export const isDiscarded = Symbol("isDiscarded");
export const load = Symbol("load");
