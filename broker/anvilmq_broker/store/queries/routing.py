"""Routes each query to the function that executes it."""

from anvilmq_broker.domain.commands import Query, QueryResult
from anvilmq_broker.domain.messages import groups as group_messages
from anvilmq_broker.domain.messages.approvals import ListApprovals
from anvilmq_broker.domain.messages.deduplication import (
    GetDeduplication,
)
from anvilmq_broker.domain.messages.demand import GetDemand
from anvilmq_broker.domain.messages.events import ReadEvents, SeekEvents
from anvilmq_broker.domain.messages.flows import GetChildren, GetFlow, GetFlows, ListFlows
from anvilmq_broker.domain.messages.jobs import GetJob, ListJobLogs, ListJobs
from anvilmq_broker.domain.messages.owners import ListDefinitions
from anvilmq_broker.domain.messages.queues import GetQueue, ListQueues
from anvilmq_broker.domain.messages.receipts import GetReceipt, ListReceipts
from anvilmq_broker.domain.messages.run_records import ListRunRecords
from anvilmq_broker.domain.messages.schedulers import GetScheduler, ListSchedulers
from anvilmq_broker.domain.messages.storage import GetStorageInfo
from anvilmq_broker.domain.messages.templates import GetTemplate, ListTemplates
from anvilmq_broker.domain.messages.tick_history import ListTicks
from anvilmq_broker.store.cache import Cache
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.queries import (
    approval_queries,
    deduplication_queries,
    demand_queries,
    event_queries,
    flow_queries,
    group_queries,
    job_listing,
    job_queries,
    queue_queries,
    receipt_queries,
    scheduler_queries,
    storage_queries,
    template_queries,
    tick_queries,
)
from anvilmq_broker.store.rows import run_record_rows


def execute(cache: Cache, db: Database, query: Query, now_ms: int) -> QueryResult:
    """Execute a query. Raise TypeError for queries that the engine must handle itself."""
    match query:
        case GetJob():
            return job_queries.get_jobs(cache, db, [query], now_ms)[0]
        case ListJobs():
            return job_listing.list_jobs(cache, db, query, now_ms)
        case ListJobLogs():
            return job_queries.list_logs(cache, db, query)
        case group_messages.GetGroup():
            return group_queries.get_group(cache, db, query, now_ms)
        case group_messages.ListGroups():
            return group_queries.list_groups(cache, db, query, now_ms)
        case GetDeduplication():
            return deduplication_queries.get(cache, db, query, now_ms)
        case SeekEvents():
            return event_queries.seek(cache, db, query)
        case ReadEvents():
            return event_queries.read(cache, db, query)
        case GetReceipt():
            return receipt_queries.get_receipt(cache, db, query, now_ms)
        case ListReceipts():
            return receipt_queries.list_receipts(cache, db, query, now_ms)
        case GetScheduler():
            return scheduler_queries.get_scheduler(cache, db, query, now_ms)
        case ListSchedulers():
            return scheduler_queries.list_schedulers(db, query, now_ms)
        case ListTicks():
            return tick_queries.list_ticks(db, query, now_ms)
        case ListDefinitions():
            return scheduler_queries.list_definitions(cache, db, query, now_ms)
        case ListRunRecords():
            return run_record_rows.list_page(db, query)
        case GetDemand():
            return demand_queries.get_demand(cache, db, query, now_ms)
        case GetQueue():
            return queue_queries.get_queue(cache, db, query, now_ms)
        case ListQueues():
            return queue_queries.list_queues(cache, db, query, now_ms)
        case GetStorageInfo():
            return storage_queries.count_rows(cache, db, query, now_ms)
        case GetTemplate():
            return template_queries.get_template(db, query)
        case ListTemplates():
            return template_queries.list_templates(db, query)
        case GetFlow() | GetFlows() | GetChildren() | ListFlows():
            return flow_queries.execute(cache, db, query, now_ms)
        case ListApprovals():
            return approval_queries.list_approvals(cache, db, query)
        case _:
            raise TypeError(f"{type(query).__name__} must be handled by the engine")
