"""The order of the frames that a worker sends."""

from types import SimpleNamespace

from anvilmq._jobs.attempts import COMPLETED
from anvilmq._worker.frames import FrameBuffer, PendingSettlement
from anvilmq_proto.v1.types_pb2 import JobLogLine


def test_last_log_lines_precede_the_settlement_of_a_job_that_ends_while_a_frame_is_being_sent():
    buffer = FrameBuffer()
    buffer.append_log("job", "token", JobLogLine(line="first"))
    frames = buffer.frames(0, (), ())
    next(frames)
    buffer.append_log("job", "token", JobLogLine(line="last"))
    buffer.settle(PendingSettlement(SimpleNamespace(job_id="job", token="token"), COMPLETED, 0))
    sent = [
        ([line.line for logs in frame.logs for line in logs.lines], frame.HasField("settle"))
        for frame, _ in frames
    ]
    assert sent == [(["last"], False), ([], True)]
