"""Says where a table is, and gives the packages their settings for S3.

Without a key or a region, each of them would ask the metadata service of the instance. Their chains of
credentials end there after a profile or a role too, and so do those for other clouds. So they get only local
paths, and S3 with a key or without signatures (LK-4). botocore finds the key of a profile or a role, with a
chain that lacks that service.
"""

from __future__ import annotations

import os
import re
from typing import Any, NamedTuple

S3_SCHEMES = ("s3", "s3a", "s3n")
NO_KEY = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_SKIP_SIGNATURE=true for a public bucket"
# The providers of botocore that use only what a profile or the variables of a pod point to.
PROVIDERS = (
    "assume-role-with-web-identity",
    "sso",
    "shared-credentials-file",
    "custom-process",
    "config-file",
    "container-role",
)


class S3(NamedTuple):
    """What the variables of this process say. A setting that they lack is empty."""

    key: str
    secret: str
    token: str
    is_public: bool
    region: str
    endpoint: str

    @classmethod
    def from_variables(cls) -> S3:
        def first(*names: str) -> str:
            return next(filter(None, (os.environ.get(f"AWS_{it}") for it in names)), "")

        return cls(
            first("ACCESS_KEY_ID"),
            first("SECRET_ACCESS_KEY"),
            first("SESSION_TOKEN"),
            first("SKIP_SIGNATURE") == "true",
            first("REGION", "DEFAULT_REGION"),
            first("ENDPOINT_URL_S3", "ENDPOINT_URL", "ENDPOINT"),
        )

    def with_credentials(self) -> S3:
        """Without a key in the variables, takes that of a profile or a role, and the profile's settings."""
        if (self.key and self.secret) or self.is_public:
            return self
        profile, key = _profile_and_key()
        endpoint = self.endpoint or profile.get("endpoint_url", "")
        # The data would go to Amazon instead.
        if not endpoint and ("services" in profile or "endpoint_url" in profile.get("s3", "")):
            raise ValueError("the profile has an endpoint for each service; set AWS_ENDPOINT")
        region = self.region or profile.get("region", "")
        return S3(key.access_key, key.secret_key, key.token or "", False, region, endpoint)

    def check_region(self) -> None:
        """deltalake looks for the variable even if its options have a region."""
        if not self.region:
            raise ValueError("set AWS_REGION to the region of the bucket, such as `us-east-1`")


def location(path: object) -> str:
    """A path becomes absolute, because the process that reads may have another directory."""
    if not isinstance(path, (str, os.PathLike)):
        raise TypeError(f"expected the path of a table, not {type(path).__name__}")
    text: str = os.fspath(path)
    return text.rstrip("/") if scheme_of(text) else os.path.abspath(os.path.expanduser(text))


def scheme_of(location: str) -> str:
    found = re.match(r"([a-zA-Z][a-zA-Z0-9+.-]*):/", location)
    return found[1] if found else ""


def is_in_s3(scheme: str) -> bool:
    """Raises unless it is that or local."""
    if scheme not in ("", "file", *S3_SCHEMES):
        raise ValueError(f"`{scheme}://` is not supported; use a local path or `s3://`")
    return scheme in S3_SCHEMES


def options(location: str) -> dict[str, str] | None:
    """The `storage_options` of deltalake and Lance."""
    if not is_in_s3(scheme_of(location)):
        return None
    s3 = S3.from_variables().with_credentials()
    s3.check_region()
    settings = {
        # A request without a signature does not use the key, but the packages would still look for one.
        "aws_access_key_id": s3.key or "none",
        "aws_secret_access_key": s3.secret or "none",
        "aws_session_token": s3.token,
        "aws_skip_signature": "true" if s3.is_public else "",
        "aws_region": s3.region,
        "aws_endpoint": s3.endpoint,
    }
    return {name: value for name, value in settings.items() if value}


def _profile_and_key() -> tuple[dict[str, Any], Any]:
    try:
        from botocore.session import Session
    except ModuleNotFoundError:
        raise ValueError(f"{NO_KEY}; for a profile or a role, run `pip install botocore`") from None
    session = Session(profile=os.environ.get("AWS_PROFILE") or None)
    # In the mode `auto`, it would ask the metadata service for the region.
    session.set_config_variable("defaults_mode", "legacy")
    profile = session.get_scoped_config()
    if "role_arn" in profile and "web_identity_token_file" not in profile:
        remedy = "set the variables that `aws configure export-credentials --format env` prints"
        raise ValueError(f"the profile assumes a role without a web identity; {remedy}")
    chain = session.get_component("credential_provider")
    chain.providers = [it for it in chain.providers if it.METHOD in PROVIDERS]
    if "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI" in os.environ:
        chain.remove("container-role")
    if (credentials := chain.load_credentials()) is None:
        raise ValueError(f"{NO_KEY}, or AWS_PROFILE")
    return profile, credentials.get_frozen_credentials()
