// Requests to the node that served this page. Each ends with an answer, a problem, or the timeout.

import { escaped } from "./names.js";

const TIMEOUT_MS = 15000;
const RETRIES_MAX = 3;
const RETRY_MS = 400;
const session = new AbortController();

/** What the node refused or could not do: `status` (0: no answer) and the words of its problem document. */
export class Problem extends Error {
  constructor(status, detail, document = {}) {
    super(detail);
    this.status = status;
    this.document = document;
  }
}

/** The response to one request; raises `Problem` unless its status is 2xx. */
async function ask(path, { method = "GET", headers = {}, body } = {}) {
  const controller = new AbortController();
  const timer = setTimeout(() => controller.abort(), TIMEOUT_MS);
  try {
    const response = await fetch(path, {
      method,
      headers,
      body,
      signal: AbortSignal.any([controller.signal, session.signal]),
      cache: "no-store",
      redirect: "error",
    });
    const bytes = new Uint8Array(await response.arrayBuffer());
    if (!response.ok) throw problemOf(response, bytes);
    return { status: response.status, headers: response.headers, bytes };
  } catch (error) {
    if (error instanceof Problem) throw error;
    throw new Problem(0, error.name === "AbortError" ? "no answer in time" : "no answer from this node");
  } finally {
    clearTimeout(timer);
  }
}

function problemOf(response, bytes) {
  try {
    const document = JSON.parse(new TextDecoder().decode(bytes));
    return new Problem(
      response.status,
      document.detail || document.title || document.message || document.Message,
      document,
    );
  } catch {
    return new Problem(response.status, `the node answered ${response.status}`);
  }
}

const json = (answer) => (answer.bytes.length ? JSON.parse(new TextDecoder().decode(answer.bytes)) : null);

/** A read that an overloaded node refuses is repeated a few times. */
export async function get(path, retries = RETRIES_MAX) {
  try {
    return json(await ask(path));
  } catch (error) {
    if (!retries || !error.document?.type?.endsWith(":overloaded")) throw error;
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
    return get(path, retries - 1);
  }
}

export async function send(method, path, document, furtherHeaders = {}) {
  const headers = { "Content-Type": "application/json", ...furtherHeaders };
  return json(await ask(path, { method, headers, body: JSON.stringify(document) }));
}

/** End all requests, and replace the browser's stored password with a placeholder. Resolves to true if that worked. */
export function logOut() {
  session.abort();
  return new Promise((resolve) => {
    const request = new XMLHttpRequest(); // Unlike fetch, it can put credentials into the browser's cache.
    request.open("GET", "/logout", true, "~logged-out", "none");
    request.timeout = TIMEOUT_MS;
    request.onloadend = () => resolve(request.status === 204);
    request.send();
  });
}

/** An operation of DynamoDB's API, with the rights of the page's user. */
export async function dynamodb(operation, request) {
  const headers = { "Content-Type": "application/x-amz-json-1.0", "X-Amz-Target": `DynamoDB_20120810.${operation}` };
  return json(await ask("/", { method: "POST", headers, body: JSON.stringify(request) }));
}

/** A name as a segment of a path. Raises `Problem` for those that no browser sends as they are. */
export function segment(name) {
  if (name === "." || name === "..")
    throw new Problem(400, `browsers cannot put "${name}" in a path; use the command line`);
  return escaped(name);
}

export const where = async (bucket, key) => get(`/v1/where/${segment(bucket)}/${segment(key)}`);

/** Under `quorate up`, an admin also sees the nodes that are cut off. */
export const whereOnAllSides = async (bucket, key) => get(`/v1/local/where/${segment(bucket)}/${segment(key)}`);

/** `{properties, locked}` of a bucket. `locked` says why the user cannot write to it, or is empty. */
export async function accessTo(bucket) {
  const { properties, may_write: mayWrite } = await get(`/v1/buckets/${segment(bucket)}`);
  return {
    properties,
    locked:
      mayWrite === false ? "You may only read this bucket." : properties.read_only ? "This bucket is read-only." : "",
  };
}

export const entryPath = (bucket, key) => `/v1/buckets/${segment(bucket)}/entry?key=${escaped(key)}`;
