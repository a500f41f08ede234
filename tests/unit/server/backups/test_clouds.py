"""Which environment variables allow a cloud's client to be created. These tests create no client."""

import pytest

from quorate.base.errors import CallerError
from quorate.server.backups.clouds import AZURE, GOOGLE, S3, require_credentials
from quorate.server.backups.object_store import _translate_error


@pytest.mark.parametrize(
    "names",
    [
        "AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY",
        "AWS_WEB_IDENTITY_TOKEN_FILE AWS_ROLE_ARN",
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
        "AWS_CONTAINER_CREDENTIALS_FULL_URI AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
        "QUORATE_S3_INSTANCE_ROLE",
    ],
)
def test_a_credential_source_needs_all_its_environment_variables(names):
    complete = dict.fromkeys(names.split(), "true")
    require_credentials(S3, complete)
    for name in complete:
        for environment in ({**complete, name: ""}, dict.fromkeys(complete.keys() - {name}, "true")):
            with pytest.raises(CallerError):
                require_credentials(S3, environment)


@pytest.mark.parametrize("name", ["AWS_EC2_METADATA_DISABLED", "AWS_ROLE_ARN"])
def test_the_instance_role_is_not_used_if_it_is_disabled_or_another_source_is_incomplete(name):
    with pytest.raises(CallerError, match=name):
        require_credentials(S3, {"QUORATE_S3_INSTANCE_ROLE": "true", name: "true"})


@pytest.mark.parametrize(
    ("cloud", "names"),
    [
        (GOOGLE, "GOOGLE_APPLICATION_CREDENTIALS"),
        (GOOGLE, "QUORATE_GCS_INSTANCE_ROLE"),
        (AZURE, "AZURE_STORAGE_ACCOUNT_NAME AZURE_STORAGE_SAS_TOKEN"),
        (AZURE, "AZURE_STORAGE_ACCOUNT_NAME AZURE_TENANT_ID AZURE_CLIENT_ID AZURE_FEDERATED_TOKEN_FILE"),
        (AZURE, "AZURE_STORAGE_ACCOUNT_NAME QUORATE_AZURE_MANAGED_IDENTITY"),
    ],
)
def test_other_clouds_need_complete_credentials_too(cloud, names):
    complete = dict.fromkeys(names.split(), "true")
    require_credentials(cloud, complete)
    for name in complete:
        with pytest.raises(CallerError, match=name):
            require_credentials(cloud, {**complete, name: ""})


def test_an_error_shows_no_signature_of_a_shared_access_token():
    error = OSError("Error performing GET http://127.0.0.1:1/c/x?sv=1&sig=ses%2Bame&sp=r in 1s")
    assert "ses%2Bame" not in str(_translate_error("az://c/x", error))
