// Words for a write that has failed.

/** True if the write may have happened, or an earlier attempt that it repeats. A 502 comes from a proxy. */
export const mayBeDone = (error) => Boolean(error.isRepeat) || [0, 500, 502, 504].includes(error.status);

export const REPEAT_ADVICE = "You can try again: the change is made only once.";

/** A sentence that never reports a write as not done if it may have happened. `check` says how to find out. */
export function failureText(error, check) {
  const cause = error.message.replace(/\.$/, "");
  return mayBeDone(error) ? `Outcome unknown: ${cause}. ${check}` : `Not done: ${cause}.`;
}
