"""The import from Redis sends many small keys together, and a large key in parts."""

from quorate.cli.import_export.redis.copier import KEY_ARGUMENTS_MAX, WritePipeline
from quorate.cli.import_export.redis.servers import Server


class PipelineRecorder(Server):
    def __init__(self):
        self.sent_pipelines = []

    def pipeline_commands(self, commands, window_bytes=0):
        self.sent_pipelines.append(list(commands))
        return iter([1] * len(self.sent_pipelines[-1]))


def test_the_writes_of_a_large_key_are_sent_a_few_at_a_time():
    target = PipelineRecorder()
    writes = WritePipeline(target)
    page = (b"SADD", b"large", *[b"member"] * KEY_ARGUMENTS_MAX)
    writes.add(b"large", [page] * 5)
    for number in range(100):
        writes.add(b"%d" % number, [(b"SADD", b"%d" % number, *[b"member"] * 20)])
    writes.flush()
    assert [len(pipeline) for pipeline in target.sent_pipelines] == [1, 1, 1, 1, 1, 100]
    assert len(writes.stored) == 101
