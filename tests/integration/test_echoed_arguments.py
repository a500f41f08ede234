"""No command passes control characters from its arguments on to the terminal."""

import pytest

pytestmark = pytest.mark.integration

BUCKET = "a\x9b2J\u202eb"
COMMANDS = """
    bucket delete BUCKET --yes
    put BUCKET key value
    bucket set BUCKET max_size=1GB
    bucket show BUCKET
    bucket list
    feed on BUCKET
    feed off BUCKET
    index create BUCKET city
    index drop BUCKET city
    backup PATH
    restore PATH --bucket BUCKET --key key --dry-run
    restore PATH --bucket BUCKET --replace --yes
    export BUCKET PATH.jsonl
    import BUCKET PATH.jsonl
    bucket load BUCKET PATH.jsonl --yes
    bucket delete BUCKET --yes
    bucket rollback BUCKET --dry-run
    bucket rollback BUCKET --yes
    bucket delete BUCKET --yes
    bucket prune BUCKET --yes
"""


def test_commands_escape_the_names_and_paths_that_they_print(make_cluster, tmp_path):
    cluster = make_cluster(1, patient=True)
    path = f"{tmp_path}/{BUCKET}\x07"
    faulty = {}
    for line in COMMANDS.strip().splitlines():
        done = cluster.cli(*[word.replace("BUCKET", BUCKET).replace("PATH", path) for word in line.split()])
        shown = (done.stdout + done.stderr).decode()
        if done.returncode or not shown.replace("\n", "").isprintable():
            faulty[line.strip()] = shown
    assert not faulty, ascii(faulty)


def test_an_import_escapes_the_paths_and_fields_in_its_warnings(make_cluster, tmp_path):
    path = tmp_path / f"{BUCKET}.csv"
    path.write_text(f"{BUCKET},text\n1,a\n1,b\n,c\n")
    shown = (
        make_cluster(1, patient=True)
        .cli("import", "rows", str(path), "--key", BUCKET, "--allow-lost-rows")
        .stderr.decode()
    )
    assert "--key" in shown and "rejects.jsonl" in shown
    assert shown.replace("\n", "").isprintable(), ascii(shown)
