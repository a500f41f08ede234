"""The rate and time left of long jobs."""

from quorate.base.jobs import Job, Walk


def job_with(rates, done=0):
    job = Job("job", "records")
    job.update(done, 10_000, 0)
    for second, rate in enumerate(rates, 1):
        done += rate
        job.update(done, 10_000, 1000 * second)
    return job


def test_a_resumed_job_does_not_count_earlier_work_as_speed():
    assert job_with([10] * 10, done=9_000).report(10_000).seconds_left == 90


def test_a_slow_start_predicts_nothing_unless_it_lasts():
    assert job_with([1] * 20).report(20_000).seconds_left is None
    assert job_with([1] * 60).report(60_000).seconds_left == 9_940


def test_the_rate_follows_a_slowdown():
    assert job_with([50] * 100 + [5] * 100).report(200_000).rate_per_s == 5


def test_a_stuck_job_promises_no_end():
    report = job_with([10] * 10).report(100_000)
    assert (report.rate_per_s, report.seconds_left) == (0, None)


def test_a_job_that_begins_again_is_measured_again():
    job = job_with([500] * 10)
    job.update(0, 100, 11_000)
    job.update(10, 100, 12_000)
    assert job.report(12_000).seconds_left == 9


def test_the_time_before_a_backup_knows_its_size_does_not_lower_its_rate():
    job = Job("backup", "bytes")
    job.update(0, None, 0)
    job.update(0, 100, 30_000)
    job.update(50, 100, 35_000)
    assert job.report(35_000).seconds_left == 5


def test_a_walk_has_no_total_before_its_first_partition_or_beyond_its_estimate():
    walk = Walk()
    totals = []
    for walk.records, left in [(50, 10), (300, 7), (350, 7), (5_000, 7)]:
        totals.append(walk.estimate_total(left))
    assert totals == [None, 1_000, 1_000, None]
