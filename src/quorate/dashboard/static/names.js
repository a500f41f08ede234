// Names and values are bytes. The API sends them as text where they are UTF-8, and as `{base64}` otherwise.

const encoder = new TextEncoder();

export const bytesOf = (name) =>
  typeof name === "string"
    ? encoder.encode(name)
    : Uint8Array.from(atob(name.base64), (letter) => letter.charCodeAt(0));

export function nameOf(bytes) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return { base64: btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join("")) };
  }
}

const hex = (byte) => byte.toString(16).padStart(2, "0");

/** For people: control characters and bytes that are not text appear as escapes. */
export function shown(name) {
  if (typeof name !== "string")
    return Array.from(bytesOf(name), (byte) =>
      byte >= 32 && byte < 127 ? String.fromCharCode(byte) : `\\x${hex(byte)}`,
    ).join("");
  return name.replace(
    /[\x00-\x1f\x7f\u202a-\u202e\u2066-\u2069]/g,
    (letter) => (letter < "\x80" ? "\\x" : "\\u") + hex(letter.charCodeAt(0)),
  );
}

/** For URLs. */
export const escaped = (name) =>
  Array.from(bytesOf(name), (byte) =>
    /[\w~.-]/.test(String.fromCharCode(byte)) ? String.fromCharCode(byte) : `%${hex(byte)}`,
  ).join("");

export const unescaped = (text) =>
  nameOf(
    Uint8Array.from(text.match(/%[0-9a-f]{2}|./gi) ?? [], (piece) =>
      piece.length === 3 ? parseInt(piece.slice(1), 16) : piece.charCodeAt(0),
    ),
  );

export const same = (one, other) => one !== undefined && other !== undefined && escaped(one) === escaped(other);

/** Identifies a key among all buckets, in a form that fits into an address. */
export const entryId = (bucket, key) => `${escaped(bucket)}/${escaped(key)}`;

/** The address of a bucket, or of one of its keys, in the browser. */
export const linkTo = (bucket, key) => `#data/${escaped(bucket)}${key === undefined ? "" : `/${escaped(key)}`}`;

/** Stands for all buckets in the browser. No bucket's name has a colon. */
export const ALL = ":";

/** The items of a DynamoDB table are the keys of such a bucket. */
export const TABLE_PREFIX = "dynamodb.";
export const isTable = (bucket) => typeof bucket === "string" && bucket.startsWith(TABLE_PREFIX);
/** This bucket holds the tokens of transactions on tables. */
export const TABLES_BUCKET = "dynamodb";

/** The kind of a bucket from /v1/buckets, in words. */
export const kindOf = ({ bucket, properties }) =>
  isTable(bucket) || bucket === TABLES_BUCKET
    ? "table"
    : { siblings: "siblings", lww: "last write wins", none: "no conflicts" }[properties.conflicts];

/** The key of the item that a key in a table's bucket stands for, or else its purpose (see `data/tables/table.py`). */
export function itemKeyOf(key) {
  const bytes = bytesOf(key);
  const [kind, begin] = [String.fromCharCode(bytes[0]), 13];
  if (kind !== "i" && kind !== "r") return kind === "s" ? "(stream)" : "(schema)";
  const end = begin + 256 * bytes[begin - 2] + bytes[begin - 1];
  return [bytes.slice(begin, end), bytes.slice(end + 1)]
    .filter((part) => part.length)
    .map(keyValueOf)
    .join(" / ");
}

/** The key does not name its type. A number is stored as a sign, an exponent and digits, inverted if it is negative. */
function keyValueOf(bytes) {
  const [sign, exponent, digits] = [bytes[0], bytes[1], String.fromCharCode(...bytes.slice(2))];
  if (sign === 2 && bytes.length === 1) return "0";
  const inFull = (text, power) =>
    power < 0
      ? `0.${"0".repeat(-power - 1)}${text}`
      : text.padEnd(power + 1, "0").replace(new RegExp(`^.{${power + 1}}(?=.)`), "$&.");
  if (sign === 3 && /^\d+$/.test(digits)) return inFull(digits, exponent - 130);
  if (sign === 1 && /^\d+~$/.test(digits))
    return `-${inFull([...digits.slice(0, -1)].map((digit) => 9 - digit).join(""), 125 - exponent)}`;
  return shown(nameOf(bytes));
}
