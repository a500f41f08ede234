"""What a worker reports for its whole host, to requests that arrive at the host's shared HTTP address."""

from typing import Protocol


class Host(Protocol):
    def unready_reason(self, bucket: bytes | None = None) -> str:
        """The reason why clients should use another host; empty if this one is ready. With a `bucket`, ask only whether
        this host can serve that bucket."""

    async def scrape(self, with_usage: bool) -> tuple[str, bytes] | None:
        """Return the content type and text of all workers' metrics, or None if the supervisor does not answer.

        `with_usage` includes the series of buckets and users.
        """
