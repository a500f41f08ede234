"""Encryption and recovery are refused, unless the operator lets tables echo them. Such tables are listed."""

import json

import pytest

from tests.support.clusters.table_cluster import TABLE, Refused
from tests.support.protocols.cluster_client import session_of

KEY_ARN = "arn:aws:kms:eu-west-1:111122223333:key/1"
ENCRYPTION = {"SSESpecification": {"Enabled": True, "SSEType": "KMS", "KMSMasterKeyId": KEY_ARN}}


def set_recovery(cluster, enabled, **more):
    given = {"PointInTimeRecoveryEnabled": enabled, **more}
    cluster.ask("UpdateContinuousBackups", PointInTimeRecoverySpecification=given)
    return cluster.ask("DescribeContinuousBackups", 2)["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"]


def configure(cluster, *command):
    assert not isinstance(session_of(cluster, 1).call(*command), Exception)
    cluster.until_steady()


def listed_tables(cluster):
    found = json.loads(session_of(cluster, 3).call("KV.ECHOED"))["tables"]
    return found["encryption"], found["point_in_time_recovery"]


def test_the_options_are_refused_with_the_name_of_the_setting_unless_the_table_has_it(cluster):
    configure(cluster, "KV.BUCKET", "dynamodb.allowed", "echo_aws=true")
    cluster.create(TableName="allowed", **ENCRYPTION)
    with pytest.raises(Refused, match="echo_aws=true"):
        cluster.create(**ENCRYPTION)
    cluster.create()
    with pytest.raises(Refused, match="echo_aws=true"):
        cluster.ask("UpdateTable", **ENCRYPTION)
    with pytest.raises(Refused, match="echo_aws=true"):
        set_recovery(cluster, True)
    assert listed_tables(cluster) == (["allowed"], [])
    cluster.ask("DeleteTable", TableName="allowed")
    assert listed_tables(cluster) == ([], [])


def test_the_options_are_echoed_and_listed_until_they_are_disabled(cluster):
    configure(cluster, "KV.DEFAULTS", "echo_aws=true")
    cluster.create(**ENCRYPTION)
    assert set_recovery(cluster, True)["RecoveryPeriodInDays"] == 35
    assert set_recovery(cluster, True, RecoveryPeriodInDays=7)["RecoveryPeriodInDays"] == 7
    configure(cluster, "KV.DEFAULTS", "echo_aws=false")
    cluster.ask("UpdateTable", TableClass="STANDARD")
    expected = {"Status": "ENABLED", "SSEType": "KMS", "KMSMasterKeyArn": KEY_ARN}
    assert cluster.ask("DescribeTable", 2)["Table"]["SSEDescription"] == expected
    assert listed_tables(cluster) == ([TABLE], [TABLE])
    assert "SSEDescription" not in cluster.ask("UpdateTable", SSESpecification={"Enabled": False})["TableDescription"]
    assert set_recovery(cluster, False) == {"PointInTimeRecoveryStatus": "DISABLED"}
    assert listed_tables(cluster) == ([], [])
