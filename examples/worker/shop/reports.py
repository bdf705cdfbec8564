"""Handles the nightly-report job from examples/kubernetes/scheduler.yaml."""

from dataclasses import dataclass

from jinja2 import Template

from anvilmq import Anvil, Job

app = Anvil()
SUMMARY: Template = Template(
    "{{ report.format | upper }} report for {{ report.tenants | join(', ') }}"
)


@dataclass
class Report:
    format: str
    tenants: list[str]


@app.job(queue="reports", name="nightly-report")
async def nightly_report(job: Job, args: Report) -> str:
    summary = SUMMARY.render(report=args)
    print(f"job {job.id}: {summary}")
    return summary
