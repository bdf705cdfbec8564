"""Sets the service's schedules and limits. Run `python -m service.deploy` on each deployment."""

from .jobs import app, list_customers, nightly_report


def deploy() -> None:
    app.queue("crm").update_sync(rate_limit="45/s")  # The CRM allows 50 calls per second.
    schedulers = [
        app.schedule_sync("crm-nightly", nightly_report(), cron="0 3 * * *"),
        app.schedule_sync("crm-hourly", list_customers.spec(), cron="0 * * * *"),
    ]
    app.prune_schedules_sync(prefix="crm-", keep=[scheduler.name for scheduler in schedulers])


if __name__ == "__main__":
    with app:
        deploy()
