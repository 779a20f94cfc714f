"""Which cluster a list of hosts stands for. One of them may have been erased and made a cluster of
its own."""

from __future__ import annotations

from ringway.core.replies import Cluster
from ringway.errors import ConnectFailed

_REMEDY = "`ringway cluster ls` shows the cluster of each host"


class OtherCluster(ConnectFailed):
    """A host has greeted for a cluster that the client does not use, or not yet."""


def certain(answers: dict[str, Cluster], known: Cluster | None, listed: int) -> str | None:
    """The first host of the known cluster, or of one that most of the listed hosts have named."""
    named = list(answers.values())
    for host, cluster in answers.items():
        if cluster == known or 2 * named.count(cluster) > listed:
            return host
    return None


def undisputed(answers: dict[str, Cluster], known: Cluster | None) -> str:
    """The first host, after all that can answer have done so and none is :func:`certain`.
    :class:`ConnectFailed` if there is a reason to doubt it."""
    (host, cluster), *others = answers.items()
    for other, its in others:
        if its != cluster:
            raise ConnectFailed(f"{host} and {other} belong to different clusters: {_REMEDY}")
    # A cluster that was recovered has another id, but the same queues.
    if known and known.id and cluster.created_ms != known.created_ms:
        raise ConnectFailed(
            f"{host} belongs to a different cluster than before, and no majority of the hosts "
            f"confirms that: {_REMEDY}"
        )
    return host
