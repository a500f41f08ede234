// The cluster's history, from which `quorate restore --to` loads any second.

import { duration } from "./dom.js";

const OVERDUE_S = 300;

const histories = ({ members }) => members.map((member) => member.report.history).filter(Boolean);
const latestS = (cluster) => Math.max(0, ...histories(cluster).map((history) => history.latest_s ?? 0));
const ageS = (cluster) => Math.max(0, cluster.unix_ms / 1000 - latestS(cluster));

/** A sentence about the latest second that can be restored, or "" if the cluster keeps no history. */
export function recoveryNote(cluster) {
  const [history] = histories(cluster);
  if (!history) return "";
  if (!latestS(cluster)) return `The nodes know no second that the history in ${history.destination} can restore.`;
  const time = new Date(1000 * latestS(cluster)).toISOString().replace(".000", "");
  const newest = histories(cluster).filter((one) => one.latest_s === latestS(cluster));
  const lacking = newest.every((one) => one.incomplete_buckets?.length) ? newest[0].incomplete_buckets : [];
  const except = lacking.length ? `, except ${lacking.join(", ")}` : "";
  return `The history in ${history.destination} can restore up to ${time}, ${duration(ageS(cluster))} ago${except}.`;
}

/** The warnings about the history, as `{level, text, advice}`. */
export function recoveryFindings(cluster) {
  const problems = new Set(histories(cluster).map((history) => history.problem));
  const findings = [...problems].filter(Boolean).map((problem) => {
    const nodes = cluster.members.filter((member) => member.report.history?.problem === problem);
    const who = nodes.length === 1 ? nodes[0].name : `${nodes.length} nodes`;
    return { level: "warning", text: `The history of ${who} is interrupted.`, advice: `Cause: ${problem}.` };
  });
  if (latestS(cluster) && ageS(cluster) > OVERDUE_S)
    findings.push({
      level: "warning",
      text: `The history ends ${duration(ageS(cluster))} ago.`,
      advice: "If all hosts are lost, so are the writes since. `quorate status` names the cause.",
    });
  return findings;
}
