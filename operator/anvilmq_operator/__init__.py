"""The AnvilMQ operator deploys brokers and synchronizes custom resources with them.

Watches and periodic resyncs queue resources for the `controllers`. A controller reads the live
state through `clients`, asks `plan` what to change, and applies the result. All state is rebuilt at
startup, so the process can be killed safely.

In this package, a *definition* is a JobScheduler, FlowTemplate or Queue, which the broker stores a
copy of.
"""

from anvilmq_common import lazy_imports

lazy_imports.exempt_anvilmq()
