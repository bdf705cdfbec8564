"""Summarizes a schedule's fields for lists, without asking a broker for its description."""

from anvilmq_proto.v1.scheduler_service_pb2 import Schedule, SchedulerDependency


def expressions(schedule: Schedule) -> str:
    """Return the cron expressions, or an empty string for an interval."""
    return "; ".join([schedule.cron, *schedule.extra_crons])


def with_rules(schedule: Schedule) -> str:
    """Return the cron expressions, followed by any rules that drop or move their ticks."""
    rules = []
    if schedule.every_weeks > 1:
        rules.append(f"every {schedule.every_weeks} weeks")
    if schedule.business_day:
        rules.append(f"business day {schedule.business_day}")
    if schedule.exclude_dates:
        rules.append("with excluded dates")
    return f"{expressions(schedule)} ({', '.join(rules)})" if rules else expressions(schedule)


def dependency(message: SchedulerDependency) -> str:
    """Return the name of a scheduler that another one runs after, with any special requirement."""
    return f"{message.scheduler} (latest tick)" if message.latest_only else message.scheduler
