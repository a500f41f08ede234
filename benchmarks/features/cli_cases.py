"""Commands of the command line. Each paragraph begins with its plain operation, and each command runs once."""

from collections.abc import Iterator
from functools import partial

from benchmarks.features.dataset import Dataset, Inputs, split_into_groups
from benchmarks.features.timing import Call, Case, Group

COMMANDS = """
get $docs $key
put $bucket $new $value
keys $docs --limit 10
index query $indexed city c$tag
bucket list
status
top
where $docs $key

bucket load loaded $rows --key id --yes
import imported $rows --key id
keys $docs
export $docs $folder/$new.jsonl
restore $backup --id latest --bucket $docs --as restored
diff $backup --bucket $docs
bucket delete loaded --yes
"""


def _prepare(data: Dataset, line: str) -> Call:
    inputs = Inputs(data)
    inputs.fill_in("$docs")  # A backup must have this bucket.
    return partial(data.run_command, *[inputs.fill_in(word) for word in line.split()])


def groups(data: Dataset) -> Iterator[Group]:
    for lines in split_into_groups(COMMANDS):
        cases = [Case(line, partial(_prepare, data, line), is_repeatable=False) for line in lines]
        yield Group("cli", cases, counts_client=True)
