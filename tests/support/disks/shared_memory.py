"""The mark of tests that need a store's high-water mark."""

import pytest

from quorate._platform import MEMORY_FOLDER

needs_shared_memory = pytest.mark.skipif(not MEMORY_FOLDER.is_dir(), reason="macOS keeps no high-water mark")
