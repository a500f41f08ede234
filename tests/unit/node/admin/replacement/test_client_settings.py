"""A waiting host is unfit if a setting that clients depend on matches no member's."""

import pytest
from msgspec.structs import asdict, replace

from quorate.interface.reports.documents import MemberStatus
from quorate.interface.reports.node_report import AutoReplaceReport, NodeReport
from quorate.metadata.client_settings import digests_of
from quorate.metadata.messages import Candidacy
from quorate.node.admin.replacement.spares import compared_with_all, waiting_hosts
from quorate.server.configuration import NodeConfiguration
from quorate.server.settings.client_settings import client_settings
from quorate_testing.sim.base.layout import make_member

USUAL = NodeConfiguration(data="d", password="old-password")


def candidacy(configuration):
    digests = digests_of(client_settings(configuration, configuration.password, False), "id")
    return Candidacy("id", "s", "s", "", 1, "", "", "", "", "", spare_workers=1, settings=digests)


def differences(spare, members, is_cluster_as_redis=False):
    """What the first of the `members` concludes about the candidacy `spare`."""
    views = [waiting_hosts([spare], [], client_settings(one, one.password, is_cluster_as_redis))[0] for one in members]
    reports = [AutoReplaceReport(differences={"s": list(one.differences)}) for one in views] + [AutoReplaceReport()]
    statuses = [
        MemberStatus(**asdict(make_member(1, "")), tokens=1, report=NodeReport(state="up", auto_replace=report))
        for report in reports
    ]
    return compared_with_all(views[0], statuses).differences


@pytest.mark.parametrize(
    ("name", "value"),
    [("password", "new"), ("password", ""), ("tls_certificate", "c.pem"), ("as_redis", True), ("value_bytes_max", 9)],
)
def test_a_differing_setting_is_named(name, value):
    assert differences(candidacy(replace(USUAL, **{name: value})), [USUAL, USUAL]) == [name]


@pytest.mark.parametrize("password", ["old-password", "new-password"])
def test_either_password_fits_during_a_rolling_change(password):
    members = [USUAL, replace(USUAL, password="new-password")]
    assert differences(candidacy(replace(USUAL, password=password)), members) == []


def test_a_host_may_have_its_own_certificate_and_need_not_repeat_the_clusters_as_redis():
    member = replace(USUAL, tls_certificate="h1.pem", as_redis=True)
    assert differences(candidacy(replace(USUAL, tls_certificate="s.pem")), [member], True) == []


def test_a_node_of_an_earlier_release_is_not_unfit():
    assert differences(replace(candidacy(USUAL), settings={}), [USUAL]) == []


def test_the_candidacy_does_not_contain_the_password():
    assert USUAL.password not in repr(candidacy(USUAL))
