"""Says where a table is, and gives the packages their settings for S3.

Without a key or a region, each of them would ask the metadata service of the instance. Their chains of
credentials end there after a profile or a role too. So they get S3 with a key or without signatures (LK-4),
unless the user has chosen their chains. botocore finds the key of a profile or a role, with a chain that
lacks that service.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from typing import Any, NamedTuple

from ... import _clouds

S3_SCHEMES = ("s3", "s3a", "s3n")
OTHER_SCHEMES = (*_clouds.GOOGLE_SCHEMES, *_clouds.AZURE_SCHEMES)
NO_KEY = f"set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_SKIP_SIGNATURE=true {_clouds.OR_ROLE}"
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
        """Adds the profile's settings, and its key or that of a role unless the variables have one."""
        if (self.key and self.secret) or self.is_public:
            # A key needs neither botocore nor a profile.
            with suppress(Exception):
                return self._with_place(_session())
            return self
        try:
            session = _session()
        except ModuleNotFoundError:
            if _clouds.has_chain():
                return self
            raise ValueError(f"{NO_KEY}; for a profile or a role, run `pip install botocore`") from None
        placed, profile = self._with_place(session), session.get_scoped_config()
        # The data would go to Amazon instead.
        if not placed.endpoint and ("services" in profile or "endpoint_url" in profile.get("s3", "")):
            raise ValueError("the profile has an endpoint for each service; set AWS_ENDPOINT")
        if key := _key_of(session):
            return placed._replace(key=key.access_key, secret=key.secret_key, token=key.token or "")
        if not _clouds.has_chain():
            raise ValueError(f"{NO_KEY}, or AWS_PROFILE")
        return placed

    def _with_place(self, session: Any) -> S3:
        profile = session.get_scoped_config()
        services = session.full_config.get("services", {}).get(profile.get("services"), {})
        endpoint = services.get("s3", {}).get("endpoint_url") or profile.get("endpoint_url", "")
        region = self.region or profile.get("region", "")
        return self._replace(region=region, endpoint=self.endpoint or endpoint)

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
    """Raises unless it is local, or in a store that is supported."""
    if scheme not in ("", "file", *S3_SCHEMES, *OTHER_SCHEMES):
        raise ValueError(f"`{scheme}://` is not supported; use a local path, `s3://`, `gs://` or `az://`")
    return scheme in S3_SCHEMES


def options(location: str) -> dict[str, str] | None:
    """The `storage_options` of deltalake and Lance."""
    if (scheme := scheme_of(location)) in OTHER_SCHEMES:
        _clouds.check_credentials(scheme)
        # Lance keeps a client for each set of options, and would not notice that a variable has changed.
        prefix = "GOOGLE_" if scheme in _clouds.GOOGLE_SCHEMES else "AZURE_"
        return {name.lower(): it for name, it in os.environ.items() if name.startswith(prefix)}
    if not is_in_s3(scheme):
        return None
    s3 = S3.from_variables().with_credentials()
    s3.check_region()
    # A request without a signature does not use the key, but the packages would still look for one.
    unused = "none" if s3.is_public else ""
    settings = {
        "aws_access_key_id": s3.key or unused,
        "aws_secret_access_key": s3.secret or unused,
        "aws_session_token": s3.token,
        "aws_skip_signature": "true" if s3.is_public else "",
        "aws_region": s3.region,
        "aws_endpoint": s3.endpoint,
    }
    return {name: value for name, value in settings.items() if value}


def _session() -> Any:
    from botocore.session import Session

    session = Session(profile=os.environ.get("AWS_DEFAULT_PROFILE") or os.environ.get("AWS_PROFILE") or None)
    # In the mode `auto`, it would ask the metadata service for the region.
    session.set_config_variable("defaults_mode", "legacy")
    return session


def _key_of(session: Any) -> Any:
    """Returns the key of the profile or of a pod's role, or None."""
    profile = session.get_scoped_config()
    if "role_arn" in profile and "web_identity_token_file" not in profile:
        remedy = "set the variables that `aws configure export-credentials --format env` prints"
        raise ValueError(f"the profile assumes a role without a web identity; {remedy}")
    chain = session.get_component("credential_provider")
    chain.providers = [it for it in chain.providers if it.METHOD in PROVIDERS]
    if "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI" in os.environ:
        chain.remove("container-role")
    credentials = chain.load_credentials()
    return credentials and credentials.get_frozen_credentials()
