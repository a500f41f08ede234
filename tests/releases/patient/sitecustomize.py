"""Gives requests more time on the nodes of a release that has no setting for it. Python imports this when it starts."""

import importlib
import os

from quorate.core import limits

# Only the default of the node's options changes. Other modules derive their intervals from this constant.
usual_ms = limits.REQUEST_TIMEOUT_DEFAULT_MS
limits.REQUEST_TIMEOUT_DEFAULT_MS = int(os.environ["PATIENT_TIMEOUT_MS"])
options = importlib.import_module("quorate.node.options")
limits.REQUEST_TIMEOUT_DEFAULT_MS = usual_ms
assert options.NodeOptions().request_timeout_ms > usual_ms
