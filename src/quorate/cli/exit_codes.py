"""The exit codes of all commands: one for each outcome that a script needs to distinguish."""

from quorate.base.errors import ConditionNotMet, OutcomeUnknown, QuorateError, SiblingsError, Unavailable

OK = 0
ERROR = 1
USAGE = 2
SIBLINGS = 3
NOT_FOUND = 4
UNAVAILABLE = 5
OUTCOME_UNKNOWN = 6
CONDITION_NOT_MET = 7
NOT_PRUNED = 8
INCOMPLETE = 9
INTERRUPTED = 130
BROKEN_PIPE = 141

MEANINGS = {
    OK: "Success.",
    ERROR: "Error. For `status`: the cluster needs attention.",
    USAGE: "Wrong usage.",
    SIBLINGS: "The key has siblings.",
    NOT_FOUND: "Not found.",
    UNAVAILABLE: "Unavailable: nothing was done. For `backup` and its `verify`: a good backup lacks some nodes.",
    OUTCOME_UNKNOWN: "Outcome unknown: the write may have been done.",
    CONDITION_NOT_MET: "The condition was not met: nothing was written.",
    NOT_PRUNED: "For `backup`: the backup is good, but --keep or --history has failed.",
    INCOMPLETE: "Finished, but some keys were left unchanged, or may lack writes. The output names them.",
    INTERRUPTED: "Interrupted by Ctrl-C.",
    BROKEN_PIPE: "The program that reads the output closed the pipe.",
}
"""Every exit code, as `quorate --help` explains it."""


class NotFound(QuorateError):
    """The key, bucket or backup that the command names does not exist."""


def exit_code(error: QuorateError) -> int:
    for kind, code in (
        (SiblingsError, SIBLINGS),
        (NotFound, NOT_FOUND),
        (ConditionNotMet, CONDITION_NOT_MET),
        (Unavailable, UNAVAILABLE),
        (OutcomeUnknown, OUTCOME_UNKNOWN),
    ):
        if isinstance(error, kind):
            return code
    return ERROR
