"""PynamoDB: models, indexes, optimistic locking, batches and transactions. The argument is the endpoint."""

import sys
from datetime import timedelta

from pynamodb.attributes import NumberAttribute, TTLAttribute, UnicodeAttribute, UnicodeSetAttribute, VersionAttribute
from pynamodb.connection import Connection
from pynamodb.exceptions import PutError
from pynamodb.indexes import AllProjection, GlobalSecondaryIndex
from pynamodb.models import Model
from pynamodb.transactions import TransactGet, TransactWrite


class ByViews(GlobalSecondaryIndex):
    class Meta:
        projection = AllProjection()

    views = NumberAttribute(hash_key=True)


class Thread(Model):
    class Meta:
        table_name, host, billing_mode = "threads", sys.argv[1], "PAY_PER_REQUEST"

    forum = UnicodeAttribute(hash_key=True)
    subject = UnicodeAttribute(range_key=True)
    views = NumberAttribute(default=0)
    tags = UnicodeSetAttribute(null=True)
    ends = TTLAttribute(default=timedelta(days=1))
    version = VersionAttribute()
    by_views = ByViews()


Thread.create_table(wait=True)
with Thread.batch_write() as batch:
    for number in range(30):
        batch.save(Thread("f", f"s{number:02}", views=number % 3))
assert Thread.count("f", Thread.subject.startswith("s1")) == 10
assert len(list(Thread.by_views.query(2, page_size=3))) == 10
mine, stale = Thread.get("f", "s00"), Thread.get("f", "s00")
mine.update([Thread.views.add(5), Thread.tags.add({"a"})])
try:
    stale.save()
    raise AssertionError("an outdated version was saved")
except PutError:
    pass
with TransactWrite(connection=Connection(host=sys.argv[1])) as transaction:
    transaction.update(mine, [Thread.views.set(Thread.views - 1)])
    transaction.save(Thread("g", "new"), condition=Thread.forum.does_not_exist())
with TransactGet(connection=Connection(host=sys.argv[1])) as transaction:
    read = transaction.get(Thread, "f", "s00")
assert (read.get().views, read.get().tags) == (4, {"a"})
assert len(list(Thread.scan())) == 31
