"""The unions of messages that the engine handles. Import each message itself from its module in
`messages`.
"""

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages import (
    adding,
    admin,
    approvals,
    attempts,
    broadcasts,
    checkpoints,
    common,
    deduplication,
    demand,
    events,
    flows,
    groups,
    jobs,
    long_calls,
    maintenance,
    owners,
    queues,
    receipts,
    repairs,
    run_records,
    schedulers,
    storage,
    templates,
    tick_history,
    workers,
)

GroupCommand = groups.PauseGroup | groups.ResumeGroup | groups.UpdateGroup | groups.LimitGroup
JobCommand = (
    jobs.RetryJob
    | jobs.DeleteJob
    | admin.UpdateJob
    | admin.PromoteJob
    | admin.RedriveJob
    | admin.BulkBatch
)
JobOutcome = (
    jobs.RetriedJob | jobs.DeletedJobs | admin.EditedJob | admin.RedrivenJob | admin.BulkResult
)
FlowCommand = (
    flows.AddFlows | flows.MergeFlow | flows.CancelFlow | flows.RetryFlow | flows.PlanRetry
)
FlowOutcome = (
    flows.AddedFlows
    | flows.MergedFlow
    | flows.CancelledFlow
    | flows.RetriedFlow
    | flows.PlannedRetry
)
QueueCommand = queues.UpdateQueue | queues.ApplyQueue | queues.ResetQueue | queues.LimitQueue
TemplateCommand = templates.UpsertTemplate | templates.DeleteTemplate | templates.RunTemplate
TemplateOutcome = templates.UpsertedTemplate | templates.DeletedTemplate | templates.RanTemplate
SchedulerCommand = (
    schedulers.UpsertScheduler
    | schedulers.DeleteScheduler
    | schedulers.SuspendScheduler
    | schedulers.TriggerScheduler
    | repairs.RepairScheduler
    | repairs.CancelRepair
    | tick_history.MarkTicksDone
    | schedulers.FireDue
    | schedulers.ReanchorSchedulers
    | owners.ReleaseDefinition
    | owners.ClaimDatabase
)
SchedulerOutcome = (
    schedulers.UpsertedScheduler
    | schedulers.DeletedScheduler
    | schedulers.SchedulerFound
    | schedulers.TriggeredScheduler
    | schedulers.Reanchored
    | repairs.PlannedRepair
    | tick_history.MarkedTicks
    | owners.ReleasedDefinition
    | owners.ClaimedDatabase
)
Command = (
    adding.AddJobs
    | attempts.Claim
    | attempts.Settle
    | attempts.Renew
    | attempts.Report
    | checkpoints.SaveSteps
    | checkpoints.SendSignal
    | maintenance.Reap
    | maintenance.FollowClock
    | maintenance.Prune
    | maintenance.Trim
    | maintenance.ResumeBroker
    | maintenance.StoreRestartGraces
    | maintenance.EndRestartGraces
    | long_calls.RunDeferred
    | long_calls.AddLetters
    | jobs.CancelJob
    | receipts.ReleaseReceipt
    | receipts.DeleteReceipt
    | deduplication.ReleaseDeduplication
    | JobCommand
    | GroupCommand
    | FlowCommand
    | approvals.DecideApproval
    | QueueCommand
    | TemplateCommand
    | run_records.UpdateRunRecords
    | SchedulerCommand
)
Outcome = (
    adding.AddedJobs
    | attempts.Claimed
    | attempts.Settled
    | attempts.Renewed
    | checkpoints.SavedSteps
    | checkpoints.SentSignal
    | attempts.Reported
    | common.Done
    | maintenance.Pruned
    | maintenance.ResumedBroker
    | long_calls.LongCallOutcome
    | jobs.CancelledJob
    | receipts.FreedReceipt
    | deduplication.ReleasedDeduplication
    | JobOutcome
    | groups.GroupFound
    | groups.LimitedGroup
    | FlowOutcome
    | approvals.Decided
    | queues.QueueChanged
    | TemplateOutcome
    | SchedulerOutcome
    | Rejection
)
TemplateQuery = templates.GetTemplate | templates.ListTemplates
FlowQuery = flows.GetFlow | flows.GetFlows | flows.GetChildren | flows.ListFlows
Query = (
    jobs.GetJob
    | jobs.WaitJob
    | jobs.ListJobs
    | jobs.ListJobLogs
    | groups.GetGroup
    | groups.ListGroups
    | receipts.GetReceipt
    | receipts.ListReceipts
    | events.SeekEvents
    | events.ReadEvents
    | broadcasts.Broadcast
    | broadcasts.ReadBroadcasts
    | deduplication.GetDeduplication
    | workers.ListWorkers
    | queues.GetQueue
    | queues.ListQueues
    | queues.GetQueueMetrics
    | demand.GetDemand
    | maintenance.GetInfo
    | storage.StorageQuery
    | schedulers.GetScheduler
    | schedulers.ListSchedulers
    | tick_history.ListTicks
    | owners.ListDefinitions
    | run_records.ListRunRecords
    | FlowQuery
    | approvals.ListApprovals
    | TemplateQuery
)
QueryResult = (
    jobs.JobFound
    | jobs.JobPage
    | jobs.LogPage
    | groups.GroupFound
    | groups.GroupPage
    | receipts.ReceiptFound
    | receipts.ReceiptPage
    | events.EventPage
    | broadcasts.BroadcastPage
    | deduplication.Reservation
    | workers.WorkerPage
    | queues.QueuePage
    | queues.QueueMetrics
    | demand.Demand
    | maintenance.Info
    | storage.StorageResult
    | common.Done
    | schedulers.SchedulerFound
    | schedulers.SchedulerPage
    | tick_history.TickPage
    | owners.DefinitionPage
    | run_records.RunRecordPage
    | flows.FlowFound
    | flows.FlowsFound
    | flows.ChildPage
    | approvals.ApprovalPage
    | templates.TemplateFound
    | templates.TemplatePage
    | Rejection
)
SessionMessage = (
    workers.OpenSession
    | workers.AddCredit
    | workers.DrainSession
    | workers.CloseSession
    | workers.Undeliver
    | workers.SessionSeen
    | workers.WaiveRestartGrace
)
Notice = (
    workers.Opened
    | workers.Deliveries
    | workers.Interrupts
    | workers.Setbacks
    | workers.Drained
    | workers.GoAway
    | workers.SessionEnded
)
