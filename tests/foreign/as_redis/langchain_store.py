"""LangChain's RedisStore, which chooses its client by asking the server. The arguments are the nodes' ports."""

import sys

from langchain_community.storage import RedisStore

writer, reader, cleaner = [RedisStore(redis_url=f"redis://127.0.0.1:{port}", namespace="docs") for port in sys.argv[1:]]
values = {f"text{number}": b"%d" % number for number in range(20)}
writer.mset(list(values.items()))
assert reader.mget([*values, "absent"]) == [*values.values(), None]
assert sorted(reader.yield_keys()) == sorted(values)
cleaner.mdelete(list(values))
assert list(writer.yield_keys()) == []
