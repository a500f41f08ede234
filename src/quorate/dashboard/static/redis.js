// Redis commands over HTTP: splitting a typed line, sending commands, and parsing their replies.

import { Problem, send } from "./api.js";
import { bytesOf, nameOf } from "./names.js";

const COMMANDS_PATH = "/v1/commands";
const STATUS_BY_PREFIX = { UNKNOWN: 504, NOPERM: 403 };
const ESCAPES = { n: "\n", r: "\r", t: "\t", b: "\b", a: "\x07" };

/** The arguments in a line, quoted as in redis-cli. Throws if a quote is not closed. */
export function split(line) {
  const word = /\s*(?:"((?:[^"\\]|\\.)*)"|'((?:\\'|[^'])*)'|([^\s"']\S*))(?=\s|$)/y;
  const found = [];
  while (line.slice(word.lastIndex).trim()) {
    const [, double, single, plain] = word.exec(line) ?? [];
    if (double !== undefined) found.push(unquoted(double));
    else if ((single ?? plain) !== undefined) found.push(plain ?? single.replaceAll("\\'", "'"));
    else throw new Error("A quote is not closed, or no space follows it.");
  }
  return found;
}

function unquoted(text) {
  const bytes = (piece) =>
    /^\\x../.test(piece)
      ? [parseInt(piece.slice(2), 16)]
      : [...bytesOf(piece.startsWith("\\") ? (ESCAPES[piece.slice(1)] ?? piece.slice(1)) : piece)];
  return nameOf(Uint8Array.from((text.match(/\\x[0-9a-fA-F]{2}|\\.|[^\\]+/gu) ?? []).flatMap(bytes)));
}

/** A request for `sendConfirmed` that runs commands on one connection. Its reply is that of `runAt`. */
export const commandsRequest = (commands) => ({
  preview: (_flags, outdated) => send("POST", `${COMMANDS_PATH}/preview`, { commands, outdated }),
  commit: ({ id }) => runAt(COMMANDS_PATH, commands, id),
});

/** The same for one command. Its reply is that of `call`. */
export function commandRequest(command) {
  const { preview, commit } = commandsRequest([command]);
  return { preview, commit: (shown) => commit(shown).then(onlyReply) };
}

/** Resolves to `{replies, truncated}`. A reply is a name (see names.js), null, an array, `{status}`, `{error}` or `{integer}`. */
async function runAt(path, commands, commit) {
  const { resp, truncated } = await send("POST", path, { commands, commit });
  const bytes = bytesOf(resp);
  let at = 0;
  const read = () => {
    const end = bytes.indexOf(13, at) < 0 ? bytes.length : bytes.indexOf(13, at);
    const [kind, text] = [String.fromCharCode(bytes[at]), new TextDecoder().decode(bytes.subarray(at + 1, end))];
    at = end + 2;
    if (kind !== "$" && kind !== "*") return { [{ "-": "error", ":": "integer" }[kind] ?? "status"]: text };
    if (text === "-1") return null;
    if (kind === "*") return several(Number(text));
    at += Number(text) + 2;
    return nameOf(bytes.subarray(end + 2, at - 2));
  };
  const several = (count) => {
    const found = [];
    while (found.length < count && at < bytes.length) found.push(read());
    return found;
  };
  return { replies: several(commands.length), truncated };
}

/** The reply to one command. Throws if it is an error. */
export const call = (...command) => runAt(COMMANDS_PATH, [command]).then(onlyReply);

/** The same on another node of `quorate up`, even if it is cut off. */
export const callOn = (node, ...command) =>
  runAt(`/v1/local/${encodeURIComponent(node)}/commands`, [command]).then(onlyReply);

/** An error reply becomes a `Problem`, by its prefix and its code (docs/reference/error-codes.md). */
function onlyReply({ replies: [reply], truncated }) {
  if (truncated) throw new Problem(500, "the reply is too long to show");
  if (!reply?.error) return reply;
  const [, prefix, detail, code] = /^(\S*) ?(.*?)(?:; code=([a-z-]+))?$/s.exec(reply.error);
  throw new Problem(STATUS_BY_PREFIX[prefix] ?? 400, detail, { code });
}

/** An object from a reply that alternates names and values. Integers become numbers. */
export const fieldsOf = (reply) =>
  Object.fromEntries(
    reply.flatMap((name, at) =>
      at % 2 ? [] : [[name, reply[at + 1]?.integer ? Number(reply[at + 1].integer) : reply[at + 1]]],
    ),
  );
