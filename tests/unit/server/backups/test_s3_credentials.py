"""Which environment variables allow an S3 client to be created. These tests create no client."""

from __future__ import annotations

import pytest

from quorate.base.errors import CallerError
from quorate.server.backups.s3_credentials import require_credentials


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
    require_credentials(complete)
    for name in complete:
        for environment in ({**complete, name: ""}, dict.fromkeys(complete.keys() - {name}, "true")):
            with pytest.raises(CallerError):
                require_credentials(environment)


@pytest.mark.parametrize("name", ["AWS_EC2_METADATA_DISABLED", "AWS_ROLE_ARN"])
def test_the_instance_role_is_not_used_if_it_is_disabled_or_another_source_is_incomplete(name):
    with pytest.raises(CallerError, match=name):
        require_credentials({"QUORATE_S3_INSTANCE_ROLE": "true", name: "true"})
