"""A table that a database shell has printed gives the rows of the same CSV file, or is refused with the cause."""

import io
import json
from pathlib import Path
from typing import Any

import pytest

from quorate.base.errors import CallerError
from quorate.cli.import_export.lost_rows import LostRows
from quorate.cli.import_export.rows import Row, Rows, open_rows

ROWS = [{"id": "1", "name": "Ann Lee"}, {"id": "22", "name": "-"}]
BOX = "+----+---------+\n| id |  name   |\n+----+---------+\n|  1 | Ann Lee |\n| 22 | -       |\n+----+---------+\n"
TABLES = {
    "sqlcmd -W": "id,name\n--,----\n1,Ann Lee\n22,-\n\n(2 rows affected)\n",
    "sqlcmd": "id    ,name    \n------,--------\n     1,Ann Lee \n    22,-       \n\n(2 rows affected)\n",
    "sqlcmd -h 1": "id\tname\n--\t----\n1\tAnn Lee\n\nid\tname\n--\t----\n22\t-\n",
    "sqlcmd through a spreadsheet": '"id";"name"\n"--";"----"\n"1";"Ann Lee"\n"22";"-"\n;\n"(2 rows affected)";\n;\n',
    "psql": " id |  name   \n----+---------\n  1 | Ann Lee\n 22 | -\n(2 rows)\n\n",
    "psql -A": "id|name\n1|Ann Lee\n22|-\n(2 rows)\n",
    "psql twice": " id |  name\n----+-------\n  1 | Ann Lee\n(1 row)\n\n id | name \n----+-----\n 22 | -\n(1 row)\n",
    "cqlsh": "\n id | name\n----+---------\n  1 | Ann Lee\n 22 |       -\n\n(2 rows)\n",
    "sqlite3 -table": BOX,
    "mysql": BOX + "2 rows in set, 1 warning (0.00 sec)\n",
    "markdown": "# People\n\n| id | name |\n|:---:|---:|\n| 1 | Ann Lee |\n| 22 | - |\n",
    "markdown without outer pipes": "id | name\n- | -\n1 | Ann Lee\n22 | -",
    "quoted pipes": '"id"|"name"\n"--"|"----"\n"1"|"Ann Lee"\n"22"|"-"\n',
    "one line": "id,name\n=======\n1,Ann Lee\n22,-\n",
}


def reader_of(text: str) -> Rows:
    return open_rows(Path("table.txt"), io.BytesIO(text.encode()), "id")


def read_rows(text: str) -> list[Any]:
    """Return each row's value, or the line number of a rejected row."""
    return [json.loads(row.values[0].data) if isinstance(row, Row) else row.line for row in reader_of(text)]


@pytest.mark.parametrize("text", TABLES.values(), ids=list(TABLES))
def test_a_printed_table_gives_its_rows(text):
    for line_end in ("\n", "\r\n"):
        assert read_rows(text.replace("\n", line_end)) == ROWS
    assert not any(isinstance(note, LostRows) for note in reader_of(text).notes)


@pytest.mark.parametrize(
    "text", [" id \n----\n  1\n --\n(2 rows)\n", "+----+\n| id |\n+----+\n| 1  |\n| -- |\n+----+\n"]
)
def test_a_printed_table_may_have_one_column(text):
    assert read_rows(text) == [{"id": "1"}, {"id": "--"}]


@pytest.mark.parametrize(
    "lines", [["-,-"], ["--,Ann"], ["+,--"], ["1,Ann", "--,----"], ["(1 row),", "1,Ann"], ["1,(1 row)"]], ids=str
)
def test_dashes_and_counts_that_are_data_are_imported(lines):
    assert [",".join(row.values()) for row in read_rows("\n".join(["id,name", *lines]))] == lines


def test_a_skipped_rule_is_reported_and_only_the_first_is_skipped():
    text = "id,name\n--,--\n--,--\n"
    assert read_rows(text) == [{"id": "--", "name": "--"}]
    assert any("Line 2" in note for note in reader_of(text).notes)


def test_a_rule_is_skipped_even_if_an_added_column_has_filled_it():
    assert read_rows("id,name,seen\n--,----,yes\n1,Ann,yes\n") == [{"id": "1", "name": "Ann", "seen": "yes"}]


def test_quotes_in_a_printed_table_are_kept_and_a_value_with_a_pipe_is_rejected():
    text = '| id | name |\n|--|--|\n| 1 | "Al" |\n| 2 | a | b |\n'
    assert read_rows(text) == [{"id": "1", "name": '"Al"'}, 4]


def test_a_footer_that_counts_other_rows_stops_the_import():
    text = " id | name \n----+------\n  1 | two +\n    | lines\n(1 row)\n"
    assert any(isinstance(note, LostRows) for note in reader_of(text).notes)


@pytest.mark.parametrize(
    "text",
    [
        "-[ RECORD 1 ]\nid | 1\nn  | 5\n",
        "id  name\n--  ----\n1   Ann\n",
        "┌────┬───┐\n│ id │ n │\n├────┼───┤\n│ 1  │ 5 │\n",
    ],
)
def test_a_table_without_delimited_columns_is_refused(text):
    with pytest.raises(CallerError, match="Save the table as CSV"):
        reader_of(text)
