"""Decides whether a package may open a store of Google or Microsoft, and whether it may use a machine's role.

The packages read the variables themselves. Without credentials, they would ask the metadata service of the
instance, which only the user may choose. `features/data/src/storage/clouds.rs` has the same rules.
"""

from __future__ import annotations

import os
from collections.abc import Collection

CHAIN = "MOBULA_CREDENTIAL_CHAIN"
#: The variables that begin so belong to the script, and not to the node that reads or writes for it.
VARIABLES = ("AWS_", "AZURE_", "GOOGLE_", CHAIN)
OR_ROLE = f"for a public bucket, or {CHAIN}=true for the role of this machine"
GOOGLE_SCHEMES = ("gs",)
AZURE_SCHEMES = ("az", "abfs", "abfss")
GCLOUD_FILE = "~/.config/gcloud/application_default_credentials.json"

SWITCHES = ("SKIP_SIGNATURE", "STORAGE_USE_EMULATOR", "USE_AZURE_CLI")
# The variables of each entry together are credentials. Their names lack `GOOGLE_` or `AZURE_`.
GOOGLE_CREDENTIALS = [
    {"APPLICATION_CREDENTIALS"},
    {"SERVICE_ACCOUNT"},
    {"SERVICE_ACCOUNT_KEY"},
    {"SERVICE_ACCOUNT_PATH"},
    {"SKIP_SIGNATURE"},
]
AZURE_CREDENTIALS = [
    *({f"STORAGE_{it}"} for it in ("ACCESS_KEY", "ACCOUNT_KEY", "SAS_KEY", "SAS_TOKEN", "TOKEN")),
    *({it} for it in SWITCHES),
    *({"CLIENT_ID", "TENANT_ID", it} for it in ("CLIENT_SECRET", "FEDERATED_TOKEN_FILE")),
    {"STORAGE_CLIENT_ID", "STORAGE_TENANT_ID", "STORAGE_CLIENT_SECRET"},
]


def variables() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if name.startswith(VARIABLES)}


def has_chain() -> bool:
    """Whether the user has chosen the packages' own chains of credentials."""
    value = os.environ.get(CHAIN, "")
    if value not in ("", "false", "true"):
        raise ValueError(f"{CHAIN} must be `true` or `false`, not `{value}`")
    return value == "true"


def check_credentials(scheme: str, given: Collection[str] = ()) -> None:
    """Raises `ValueError` if there are none. `given` are the names of further options of the client."""
    if scheme in GOOGLE_SCHEMES:
        is_given = "bearer_token" in given or os.path.exists(os.path.expanduser(GCLOUD_FILE))
        has_some = is_given or any(it <= _stated("GOOGLE_") for it in GOOGLE_CREDENTIALS)
        remedy = "GOOGLE_APPLICATION_CREDENTIALS, or GOOGLE_SKIP_SIGNATURE=true"
    else:
        options = {prefix + name.upper() for name in given for prefix in ("", "STORAGE_")}
        stated = _stated("AZURE_") | options
        has_some = any(it <= stated for it in AZURE_CREDENTIALS)
        remedy = "AZURE_STORAGE_ACCOUNT_KEY, or AZURE_USE_AZURE_CLI=true, or AZURE_SKIP_SIGNATURE=true"
    if not has_chain() and not has_some:
        raise ValueError(f"set {remedy} {OR_ROLE}")


def _stated(prefix: str) -> set[str]:
    values = {name.removeprefix(prefix): it for name, it in os.environ.items() if name.startswith(prefix)}
    return {name for name, value in values.items() if (value == "true" if name in SWITCHES else value)}
