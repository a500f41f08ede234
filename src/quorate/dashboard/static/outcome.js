// Words for a write that has failed.

/** A sentence that never reports a write as not done if it may have happened. `check` says how to find out. */
export const failureText = (error, check) =>
  [0, 500, 504].includes(error.status)
    ? `Outcome unknown: ${error.message}. ${check}`
    : `Not done: ${error.message.replace(/\.$/, "")}.`;
