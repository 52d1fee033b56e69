"""Reads a member's Prometheus metrics."""

from harness.clusters import Member


class Scrape:
    """The metrics at one moment."""

    def __init__(self, member: Member) -> None:
        with member.open("/metrics") as page:
            self.samples = [line.rpartition(" ") for line in page.read().decode().splitlines()]

    def total(self, name: str, label: str = "") -> int:
        """Sums the series of a metric that have the label, such as `place="file"`. A missing metric counts as zero."""
        values = (value for series, _, value in self.samples if series.partition("{")[0] == name and label in series)
        return round(sum(map(float, values)))
