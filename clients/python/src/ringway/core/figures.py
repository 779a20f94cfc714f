"""The names of figures in the order of their columns; see docs/protocol-reference.md."""

from __future__ import annotations

from ringway.core.fields import Fields

QUEUE = """
    ready leased held_bytes live_bytes puts takes acks nacks expired_leases redeliveries
    dead_lettered dropped refused purged waiting_takes delayed blocked scheduled groups
    subscriptions expired removed duplicates held_puts held_put_bytes kept_messages
    dead_letters_refused moved_out oldest_age_ms puts_per_second acks_per_second paused messages
    level limited
"""

SHARD = """
    shard cpu connections connections_accepted queues requests puts takes acks refused bytes_in
    bytes_out handoffs_out handoffs_full turns parks cpu_ns longest_turn_ns accept_errors
    receive_buffers_empty turn_p9999_ns turn_own_p9999_ns kept_off_ns memory_bytes shed uptime_ms
    requests_native requests_http requests_lanes requests_server data_age_ms
    busy_ns request_p50_ns request_p99_ns syncs stored_bytes disk_full
"""

GROUP = """
    position ready leased blocked delayed takes acks nacks expired_leases redeliveries
    dead_lettered expired dropped purged removed waiting_takes subscriptions
"""


def read_row(fields: Fields, columns: int, names: str) -> dict[str, int]:
    """One row by name. Unknown columns of a newer server are ignored, missing ones left out."""
    return dict(zip(names.split(), fields.take(f"{columns}Q"), strict=False))
