"""One scrape has the samples of all workers."""

from prometheus_client import CollectorRegistry, Gauge, generate_latest
from prometheus_client.parser import text_string_to_metric_families

from quorate.adapters.host_metrics import WorkerFacts, merge_scrapes


def test_merged_samples_keep_awkward_labels_and_share_one_header():
    awkward = 'a{ "b\\\n# HELP c'
    registry = CollectorRegistry()
    Gauge("plain", "Help.", registry=registry).set(1)
    Gauge("labelled", "Help.", ["bucket"], registry=registry).labels(awkward).set(2)
    scrape = generate_latest(registry).decode()
    names = ['h"\\.1', "h.2"]
    text = merge_scrapes([*(WorkerFacts(name, scrape, 0, False) for name in names), WorkerFacts("h.3", "", 3, True)])
    families = {family.name: family.samples for family in text_string_to_metric_families(text)}
    assert [one.labels for one in families["plain"]] == [{"worker": name} for name in names]
    assert [one.labels for one in families["labelled"]] == [{"worker": name, "bucket": awkward} for name in names]
    assert [one.value for one in families["quorate_worker_up"]] == [1, 1, 0]
