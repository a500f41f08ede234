// The Commands view: a command line like redis-cli's.
// Each request has its own connection, so the page remembers SELECT, and holds a transaction back until EXEC.

import { sendConfirmed } from "./confirm.js";
import { byId, h, prose, show } from "./dom.js";
import { highlighted, parse } from "./json.js";
import { shown } from "./names.js";
import { call, commandsRequest, fieldsOf, split } from "./redis.js";

const LINES_MAX = 200;
const QUEUED_MAX = 900;
const HINTS_MAX = 6;
const typed = []; // Never stored, because a line may contain a password.
let recalled = 0;
let database = "0";
let queued = null; // The commands since MULTI.
let running = Promise.resolve();
let summaries = null; // By the command's name.

export function setUpCommands() {
  const input = byId("command");
  byId("command-form").addEventListener("submit", (event) => {
    event.preventDefault();
    const line = input.value;
    if (!line.trim()) return;
    typed.push(line);
    typed.splice(0, typed.length - LINES_MAX);
    recalled = typed.length;
    fill("");
    running = running.then(() => enter(line));
  });
  input.addEventListener("input", drawHints);
  input.addEventListener("keydown", (event) => {
    const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
    const [completion] = event.key === "Tab" && !event.shiftKey && /^\S+$/.test(input.value) ? hints() : [];
    if (!step && !completion) return;
    event.preventDefault();
    recalled = Math.max(0, Math.min(typed.length, recalled + (step ?? 0)));
    fill(completion ? `${completion} ` : (typed[recalled] ?? ""));
  });
  byId("command-clear").addEventListener("click", () => show(byId("transcript")));
}

export async function openCommands() {
  byId("command").focus();
  const docs = summaries ? [] : await call("COMMAND", "DOCS").catch(() => []);
  if (docs.length)
    summaries = new Map(
      Object.entries(fieldsOf(docs)).map(([name, one]) => [name.toUpperCase(), fieldsOf(one).summary]),
    );
}

function fill(text) {
  byId("command").value = text;
  drawHints();
}

/** The names of the commands that the line may become. */
function hints() {
  const [, name, space] = byId("command")
    .value.toUpperCase()
    .match(/^\s*(\S*)(\s?)/);
  return [...(summaries?.keys() ?? [])]
    .filter((one) => name && (space ? one === name : one.startsWith(name)))
    .sort()
    .slice(0, HINTS_MAX);
}

function drawHints() {
  const names = hints();
  show(
    byId("command-hints"),
    names.map((name) => [h("code", {}, name), " "]),
    names.length === 1 && summaries.get(names[0]),
  );
}

async function enter(line) {
  const output = h("div", { class: "reply note" }, "Running …");
  const transcript = byId("transcript");
  transcript.append(
    h(
      "li",
      {},
      h("p", {}, h("span", { class: "note" }, `${byId("command-prompt").textContent} `), shown(line)),
      output,
    ),
  );
  if (transcript.children.length > LINES_MAX) transcript.firstChild.remove();
  let result;
  try {
    result = await execute(split(line));
  } catch (error) {
    result = h(
      "p",
      { class: "error" },
      error.status === 0 || error.status === 504 ? `Outcome unknown: ${error.message}.` : error.message,
    );
  }
  output.className = "reply";
  show(output, result);
  byId("command-prompt").textContent = `${database === "0" ? "" : `[${database}]`}${queued ? "(TX)" : ""}>`;
  transcript.scrollTop = transcript.scrollHeight;
}

async function execute(command) {
  const name = shown(command[0]).toUpperCase();
  if (name === "WATCH")
    throw new Error(
      "WATCH cannot run here, because it needs a lasting connection. Use a Redis client, such as redis-cli.",
    );
  if (name === "HELP")
    return h("p", {}, prose("Type the start of a command to see its summary. `COMMAND LIST` shows all commands."));
  if (name === "MULTI" && !queued) {
    queued = [command];
    return view({ status: "OK" });
  }
  if (queued && name !== "EXEC" && name !== "DISCARD") {
    if (queued.length >= QUEUED_MAX) throw new Error(`A transaction has at most ${QUEUED_MAX} commands here.`);
    queued.push(command);
    return view({ status: "QUEUED" });
  }
  const transaction = (name === "DISCARD" ? queued?.slice(0, 1) : queued) ?? [];
  const commands = [...(database === "0" ? [] : [["SELECT", database]]), ...transaction, command];
  queued = null;
  const sent = await sendConfirmed({
    ...commandsRequest(commands),
    question: transaction.length ? "Run this transaction?" : "Run this command?",
    subject: transaction.length ? "" : command.map(shown).join(" "),
    action: "Run",
  });
  if (!sent) return h("p", { class: "note" }, "Not run.");
  const { replies, truncated } = sent.reply;
  if (name === "SELECT" && replies.at(-1)?.status) database = String(Number(command[1]));
  const last = replies.length === commands.length ? replies.splice(-1) : [];
  return [...replies.filter((reply) => reply?.error), ...last]
    .map(view)
    .concat(truncated && h("p", { class: "note" }, "The rest of the reply is cut off."));
}

function view(reply) {
  if (reply === null) return h("p", { class: "note" }, "(nil)");
  if (Array.isArray(reply))
    return reply.length
      ? h(
          "ol",
          {},
          reply.map((one) => h("li", {}, view(one))),
        )
      : h("p", { class: "note" }, "(empty array)");
  if (reply.error) return h("p", { class: "error" }, shown(reply.error));
  if (reply.integer)
    return h("p", {}, h("span", { class: "note" }, "(integer) "), h("span", { class: "json-literal" }, reply.integer));
  if (reply.status) return h("p", {}, shown(reply.status));
  const tree = parse(reply);
  if (tree) return highlighted(tree);
  const lines = typeof reply === "string" ? reply.split(/\r?\n/) : [reply];
  return h("p", { class: "json-string" }, lines.length > 1 ? lines.map(shown).join("\n") : `"${shown(reply)}"`);
}
