"""The benchmark of large stores compares the progress that a job reports with what then happens."""

import re

from benchmarks.large_data.job_watch import JobWatch


def test_a_verdict_has_the_longest_standstill_and_the_announced_and_true_time_left():
    watch = JobWatch()
    for second, done in enumerate([0, 1, 1, 1, 2, 3, 4, 5]):
        watch.add([{"name": "n1", "jobs": [{"name": "refill", "done": done, "seconds_left": 20 - second}]}], second)
    for second in 8, 9:
        watch.add([{"name": "n1", "jobs": []}], second)
    (verdict,) = watch.verdicts(9)
    assert re.findall(r"\d+\.\d", verdict) == ["3.0", "16.0", "4.0"]
