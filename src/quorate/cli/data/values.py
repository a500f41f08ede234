"""`put`, `get`, `delete` and `keys`: work with single values from a shell.

Stdout is made for pipes: `get` writes only the value, and `put` and `delete` write only the context. Messages for
people go to stderr.
"""

import contextlib
import mimetypes
import os
import sys
from itertools import islice
from pathlib import Path
from typing import IO, Any

import click

from quorate.base.byte_scans import is_object_or_array
from quorate.base.errors import CallerError, ConditionNotMet, QuorateError, WrongType
from quorate.base.feature_level import LEVEL_0_18
from quorate.base.keyspace import canonical_name, check_tag, split_name
from quorate.base.limits import COMMAND_BYTES_MAX
from quorate.base.plain_text import printable, quote_operands
from quorate.cli.common.options import Duration, bucket_bytes, key_bytes, stack_decorators, timeout_option, write_bytes
from quorate.cli.connections.bucket_names import warn_if_unknown
from quorate.cli.connections.link import Cluster, Link, node_options
from quorate.cli.exit_codes import OK, SIBLINGS, NotFound
from quorate.cli.output.json_values import json_line, key_fields, key_line, sibling_fields
from quorate.cli.output.tables import show_message
from quorate.client.wire.ring_reply import level_of_reply
from quorate.dynamo.ring.buckets import TTL_S_MAX
from quorate.metadata.table_names import BUCKET_PREFIX, TABLE_KEY_PATTERN
from quorate.values.versions.context_tokens import ALONE_SUFFIX

JSON_TYPE = "application/json"
TEXT_TYPE = "text/plain; charset=utf-8"
_COLLECTION_BY_REDIS_TYPE = {
    b"hash": "hash",
    b"list": "list",
    b"set": "set",
    b"zset": "sorted-set",
    b"stream": "stream",
}

key_arguments = stack_decorators(click.argument("bucket"), click.argument("key", required=False, metavar="KEY"))
w_option = click.option(
    "--w", type=click.IntRange(min=1), help="Replicas that must acknowledge.  [default: the bucket's w]"
)
context_option = click.option(
    "--context", help="Context that get or put printed. Replaces only the values that it covers."
)

if_context_option = click.option("--if-context", help="Write only if nothing was written since this context.")


@click.command(
    "put",
    epilog="\b\nExamples:\n  quorate put carts alice '{\"milk\": 1}' --type application/json\n"
    "  quorate put photos cat --file cat.jpg\n  date | quorate put logs latest -\n"
    "  CONTEXT=$(quorate put carts alice merged --context $CONTEXT)\n"
    "  quorate put names ada 'user 1' --if-absent",
)
@key_arguments
@click.argument("value", required=False)
@click.option("--file", "source", type=click.File("rb"), help="Read the value from a file, or - for stdin.")
@context_option
@click.option("--if-absent", is_flag=True, help="Write only if KEY does not exist.")
@if_context_option
@w_option
@click.option(
    "--ttl", type=Duration(click.IntRange(0, TTL_S_MAX)), help="Time until it expires, such as 60 or 1h; 0: never."
)
@click.option(
    "--type", "content_type", help="Content type, or json.  [default: by the file's name, else text or bytes]"
)
@click.option("--strict", is_flag=True, help="Count only the key's own replicas, not fallbacks.")
@timeout_option
@node_options
def put_command(
    bucket: str,
    key: str | None,
    value: str | None,
    source: IO[bytes] | None,
    context: str | None,
    if_absent: bool,
    if_context: str | None,
    w: int | None,
    ttl: int | None,
    content_type: str | None,
    strict: bool,
    timeout_ms: int | None,
    cluster: Cluster,
    as_json: bool,
) -> None:
    """Store VALUE under KEY and print its context. If VALUE is -, read it from standard input.

    It replaces the current value. With --context, it replaces only the values that the context covers, and keeps newer
    ones as siblings. An empty --context adds a sibling. If the condition of --if-absent or --if-context is not met,
    nothing is written, and the exit code is 7. In a conflicts=none bucket, --context is such a condition, and an empty
    one means --if-absent.

    With --context or --if-context, the key keeps its TTL, unless you give --ttl.

    To replace a hash, set or other collection with JSON, give --type.
    """
    if ":" in bucket and value is None:  # The arguments have the form BUCKET:KEY VALUE.
        key, value = None, key
    bucket, key = _bucket_and_key(bucket, key)
    if if_absent and if_context is not None:
        raise click.UsageError("give either --if-absent or --if-context")
    if value == "-" and source is None:
        value, source = None, sys.stdin.buffer
    if (value is None) == (source is None):
        raise click.UsageError("give either a VALUE or --file")
    body = _read_value(source) if source is not None else (value or "").encode("utf-8", "surrogateescape")
    name, condition = _canonical_key_name(bucket, key), "ABSENT" if if_absent else if_context
    may_be_collection = content_type is None and is_object_or_array(body)
    content_type = JSON_TYPE if content_type == "json" else content_type or _guess_content_type(body, source)
    options = _option_arguments(CTX=context, IF=condition, W=w, TTL=ttl, TYPE=content_type, TIMEOUT=timeout_ms)
    with cluster.link(patience_ms=timeout_ms) as link:
        if may_be_collection and level_of_reply(link.command("KV.RING")) >= LEVEL_0_18:
            options.append("IMPLIED")
        elif may_be_collection and (kind := _collection_type_of(link, name)):  # Some nodes may not know IMPLIED.
            raise WrongType(
                f"nothing was written: {bucket}/{key} holds a {kind}, which this would turn into a plain value. To "
                f"keep its type, add --type application/vnd.quorate.{kind}+json. To replace it, add --type json"
            )
        reply = link.command("KV.PUT", name, body, *options, *["STRICT"] * strict, write=True)
    _print_context(reply, bucket, key, as_json)


def _collection_type_of(link: Link, name: bytes) -> str | None:
    with contextlib.suppress(QuorateError):  # A put can succeed where a read fails.
        return _COLLECTION_BY_REDIS_TYPE.get(link.command("TYPE", name))
    return None


@click.command(
    "get",
    epilog="\b\nExamples:\n  quorate get carts alice\n  quorate get photos cat > cat.jpg\n"
    "  quorate get carts alice --json | jq -r .context",
)
@key_arguments
@click.option("--r", type=click.IntRange(min=1), help="Replicas that must answer.  [default: the bucket's r]")
@timeout_option
@node_options
def get_command(
    bucket: str, key: str | None, r: int | None, timeout_ms: int | None, cluster: Cluster, as_json: bool
) -> int:
    """Print the value of KEY. Like `put` and `delete`, it also takes the name that Redis clients use: BUCKET:KEY.

    If there are several concurrent ones, print all of them with their context as JSON and exit with 3. On a terminal,
    control characters are shown as escapes. A file or pipe gets the exact bytes.
    """
    bucket, key = _bucket_and_key(bucket, key)
    with cluster.link(patience_ms=timeout_ms) as link:
        context, rows = _get_siblings(link, _canonical_key_name(bucket, key), r, timeout_ms)
    alone = _report_alone(context, "the value may be old")
    if len(rows) > 1:
        siblings = [sibling_fields(row) for row in rows]
        _print_json({"bucket": bucket, "key": key, "context": context, "siblings": siblings, **alone})
        words = quote_operands(bucket, key, "MERGED")
        words = f"--context CONTEXT {words}" if words.startswith("-- ") else f"{words} --context CONTEXT"
        show_message(f"{len(rows)} concurrent values; resolve them with: quorate put {words}", err=True)
        return SIBLINGS
    if not rows:
        if as_json:
            _print_json({"bucket": bucket, "key": key, "context": context, "siblings": []})
        raise NotFound(f"{bucket}/{key} holds no value")
    if as_json:
        _print_json({"bucket": bucket, "key": key, "context": context, **sibling_fields(rows[0]), **alone})
    else:
        write_bytes(printable(rows[0][0]).encode() + b"\n" if sys.stdout.isatty() else rows[0][0])
    return OK


def delete_key(
    bucket: str,
    key: str | None,
    context: str | None,
    if_context: str | None,
    w: int | None,
    timeout_ms: int | None,
    cluster: Cluster,
    as_json: bool,
) -> None:
    """Carry out `delete` for one key."""
    bucket, key = _bucket_and_key(bucket, key)
    name = _canonical_key_name(bucket, key)
    with cluster.link(patience_ms=timeout_ms) as link:
        if context is None and if_context is None:
            context, rows = _get_siblings(link, name, None, timeout_ms)
            if not rows:
                raise NotFound(f"{bucket}/{key} holds no value")
        reply = link.command(
            "KV.DEL", name, *_option_arguments(CTX=context, IF=if_context, W=w, TIMEOUT=timeout_ms), write=True
        )
    _print_context(reply, bucket, key, as_json)


@click.command(
    "keys",
    epilog="\b\nExamples:\n  quorate keys carts\n  quorate keys carts --prefix al --limit 20 --json\n"
    "  quorate keys events --prefix '{alice}' --from 2026-12-01 --to 2027\n"
    "  quorate keys events --prefix '{alice}' --reverse --limit 10",
)
@click.argument("bucket")
@click.option("--prefix", default="", help="Only keys that begin with this. In a table, it matches the partition key.")
@click.option("--from", "start", default="", help="With a {tag} in --prefix: start at this text after the prefix.")
@click.option("--to", "stop", default="", help="With a {tag} in --prefix: end before this.")
@click.option("--reverse", is_flag=True, help="With a {tag} in --prefix: list the last key first.")
@click.option("--limit", type=click.IntRange(min=1), help="Stop after this many.")
@timeout_option
@node_options
def keys_command(
    bucket: str,
    prefix: str,
    start: str,
    stop: str,
    reverse: bool,
    limit: int | None,
    timeout_ms: int | None,
    cluster: Cluster,
    as_json: bool,
) -> None:
    """List the keys of BUCKET, one per line. With --json, each line is a JSON object.

    They are in no particular order, unless --prefix contains a {tag}.
    """
    listing = _listing_command(bucket_bytes(bucket), prefix, start, stop, reverse) + _option_arguments(
        TIMEOUT=timeout_ms
    )
    with cluster.link(patience_ms=timeout_ms) as link:
        if listing[0] == "KV.KEYS" and _is_partition_key_prefix(cluster, bucket_bytes(bucket), os.fsencode(prefix)):
            from quorate.cli.selection.cluster_keys import keys_with_prefix  # noqa: PLC0415 - slow to import

            for key in islice(keys_with_prefix(cluster, link, bucket, prefix), limit):
                write_bytes(json_line(key_fields(key)) if as_json else key_line(key))
            return
        count = 0
        for page, _ in link.pages(listing, limit):
            count += len(page)
            keys = [split_name(key)[1] for key in page] if listing[0] == "KV.RANGE" else page
            write_bytes(b"".join(json_line(key_fields(key)) if as_json else key_line(key) for key in keys))
        if not count and not as_json:
            # Ignore a failure of this check, because the listing itself has succeeded.
            with contextlib.suppress(QuorateError):
                warn_if_unknown(link, bucket_bytes(bucket))


def _is_partition_key_prefix(cluster: Cluster, bucket: bytes, prefix: bytes) -> bool:
    """False if the bucket holds no table, or `prefix` has the form of its stored keys."""
    if not (prefix and bucket.startswith(BUCKET_PREFIX)) or TABLE_KEY_PATTERN.match(prefix):
        return False
    from quorate.cli.connections.table_descriptions import fetch_table  # noqa: PLC0415 - slow to import

    return fetch_table(cluster, bucket) is not None


def _listing_command(bucket: bytes, prefix: str, start: str, stop: str, reverse: bool) -> list[bytes | str | int]:
    begin, first, last = [text.encode("utf-8", "surrogateescape") for text in (prefix, start, stop)]
    if not (first or last or reverse):
        return ["KV.KEYS", bucket, *_option_arguments(PREFIX=begin or None)]
    check_tag(bucket, begin)
    return [
        "KV.RANGE",
        canonical_name(bucket, begin),
        *["REV"] * reverse,
        *_option_arguments(FROM=first or None, TO=last or None),
    ]


def _get_siblings(link: Link, name: bytes, r: int | None, timeout_ms: int | None) -> tuple[str, list[list[Any]]]:
    """Read a key, and return its context and one row for each sibling, as `sibling_fields` takes them."""
    context, rows, *_ = link.command("KV.GET", name, "LIFETIMES", *_option_arguments(R=r, TIMEOUT=timeout_ms))
    return context.decode(), rows


def _option_arguments(**options: bytes | str | int | None) -> list[bytes | str | int]:
    """Return the name and value of each option that is not None."""
    return [word for name, value in options.items() if value is not None for word in (name, value)]


def _bucket_and_key(bucket: str, key: str | None) -> tuple[str, str]:
    if key is not None:
        return bucket, key
    if ":" not in bucket:
        raise click.MissingParameter(param_type="argument", param_hint="'KEY'")
    bucket, key = map(os.fsdecode, split_name(os.fsencode(bucket)))
    return bucket, key


def _canonical_key_name(bucket: str, key: str) -> bytes:
    return canonical_name(bucket_bytes(bucket), key_bytes(key))


def _read_value(source: IO[bytes]) -> bytes:
    """Read a value from `source`, but not much more than the largest value that a node accepts."""
    body = source.read(COMMAND_BYTES_MAX + 1)
    if len(body) > COMMAND_BYTES_MAX:
        raise CallerError(f"the value exceeds the largest size that a node can accept ({COMMAND_BYTES_MAX} bytes)")
    return body


def _guess_content_type(body: bytes, source: IO[bytes] | None) -> str:
    if source is not None:
        guessed, _ = mimetypes.guess_type(Path(source.name).name)
        if guessed:
            return guessed
    try:
        body.decode("utf-8")
    except UnicodeDecodeError:
        return ""
    return TEXT_TYPE


def _print_context(reply: bytes | list[Any], bucket: str, key: str, as_json: bool) -> None:
    if isinstance(reply, list):
        context, rows, *_ = reply
        state = f"has another value now, with the context {context.decode()}" if rows else "does not exist"
        raise ConditionNotMet(f"nothing was written: {bucket}/{key} {state}")
    context = reply.decode()
    alone = _report_alone(context, "the write has only one copy so far")
    if as_json:
        _print_json({"bucket": bucket, "key": key, "context": context, **alone})
    else:
        click.echo(context)


def _report_alone(context: str, consequence: str) -> dict[str, bool]:
    """Warn if a host has served the request alone, and return the field that says so in JSON."""
    if not context.endswith(ALONE_SUFFIX):
        return {}
    show_message(f"warning: this host reaches no other, so {consequence}", err=True)
    return {"is_alone": True}


def _print_json(document: Any) -> None:
    write_bytes(json_line(document, indent=1))
