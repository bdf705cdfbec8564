"""A dump that was taken under load is restored under running replicas."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, closing

from anvilmq.errors import FlowTargetNotFound
from anvilmq_broker.store.db.postgres.database import PostgresDatabase
from anvilmq_broker.store.store import SqlStore
from anvilmq_proto.v1 import queue_service_pb2 as queue_pb
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_pb
from anvilmq_proto.v1.system_service_pb2 import ResumeBrokerRequest
from tests.e2e.failover.workload import QUEUE, TICK, Workload, configure
from tests.e2e.processes.load import SLOTS, admin
from tests.support import postgres
from tests.support.history import AddOutcome
from tests.support.replicas import replica_set, start_all, wait_for_leader
from tests.support.rng import SeededRandom
from tests.support.rules import rule
from tests.support.waiting import until


def restore(url, dump):
    """Try to restore. PostgreSQL may resolve a deadlock with the leader by rolling back the
    restore.
    """
    result = postgres.server().run_client(
        "pg_restore", url, "--clean", "--single-transaction", dump
    )
    assert not result.returncode or "deadlock detected" in result.stderr, result.stderr
    return not result.returncode


@rule("8.2")
async def test_work_finishes_with_correct_counts_and_no_repeated_tick(tmp_path):
    def acknowledged():
        return {
            add.payload for add in workload.history.adds if add.outcome is AddOutcome.ACKNOWLEDGED
        }

    def ticks():
        return set().union(*(client.ticks for client in clients))

    def is_logged(event):
        return any(event in replica.log.read_text() for replica in replicas)

    server, dump, release = postgres.server(), tmp_path / "dump", asyncio.Event()
    url = server.create_database()
    with replica_set(tmp_path, url, ["127.0.0.1"] * 2) as replicas:
        await start_all(replicas)
        await configure(replicas[0].url)
        workload = Workload(replicas)
        clients, starts = list(workload.clients.values()), []

        @clients[0].app.job(queue="held", lease="1h")
        async def held(job, args: str) -> None:
            starts.append(job.attempt)
            await release.wait()

        async with AsyncExitStack() as stack:
            for client in clients:
                await stack.enter_async_context(client.app)
                await stack.enter_async_context(
                    client.app.worker(queues=[QUEUE], concurrency=SLOTS)
                )
            await stack.enter_async_context(clients[0].app.worker(queues=["held"]))
            handle = await held.add("active in the dump")
            async with asyncio.TaskGroup() as producers:
                for client in clients:
                    producers.create_task(client.produce_group())
                    # The restore can remove a flow between its add and the merge into it.
                    producers.create_task(
                        client.produce_flows(expected_errors=[FlowTargetNotFound])
                    )
                await workload.progress(replicas)
                await until(lambda: starts, in_thread=True)
                in_dump = acknowledged()
                dumping = asyncio.to_thread(
                    server.run_client, "pg_dump", url, "--format=custom", "--file", dump
                )
                (await asyncio.gather(dumping, workload.burst()))[0].check_returncode()
                release.set()
                await handle.result(timeout="60s")
                fired = len(ticks())
                await until(lambda: len(ticks()) > fired + 5, in_thread=True)

                await until(lambda: restore(url, dump), in_thread=True)
                await until(
                    lambda: is_logged("engine_failed") and is_logged("database_restored"),
                    in_thread=True,
                )
                await wait_for_leader(replicas)
                async with admin(replicas[0].url) as api:
                    assert (await api.resume_broker(ResumeBrokerRequest())).resumed
                await workload.progress(replicas)
                earlier, fired = acknowledged(), len(ticks())
                await workload.progress(replicas)
                await until(lambda: len(ticks()) > fired, in_thread=True)
                for client in clients:
                    client.stop_producing()
            api = await stack.enter_async_context(admin(replicas[0].url))
            await api.set_scheduler_suspended(
                scheduler_pb.SetSchedulerSuspendedRequest(name=TICK, suspended=True)
            )
            await clients[0].drained(within_s=120)
            counts = (await api.get_queue(queue_pb.GetQueueRequest(queue=QUEUE))).queue.counts

    finals = [final for final in workload.history.finals if final.job_id != handle.id]
    assert in_dump | (acknowledged() - earlier) <= {final.payload for final in finals}
    assert Counter({field.name: count for field, count in counts.ListFields()}) == Counter(
        f.state for f in finals
    )
    assert starts == [1, 1]
    assert max(Counter(tick_at for tick_at, _ in ticks()).values()) == 1
    with closing(PostgresDatabase(url, lock_wait_s=30)) as database:
        store = SqlStore(database, rng=SeededRandom())
        store.start()
        assert store.violations() == []
