"""Invents the flows of a mesh with many services."""

import random

NAMESPACES = ["shop", "billing", "search", "accounts", "delivery", "media", "analytics", "support", "partners", "platform", "monitoring", "ingress"]
SERVICES = ["gateway", "web", "api", "worker", "auth", "sync", "export", "mailer", "scheduler", "indexer", "rules", "audit", "files", "queue", "cache", "db"]
PORTS = {"queue": 5672, "cache": 6379, "db": 5432, "gateway": 443, "files": 9000}


def flows(count: int) -> dict[str, object]:
    """Returns the answer to `/v1/flows` with this number of services."""
    dice, rows = random.Random(count), []

    def end(text: str) -> dict[str, str | None]:
        namespace, _, name = text.rpartition("/")
        return {"kind": "workload" if namespace else "address", "namespace": namespace or None, "name": name}

    def add(source: str, target: str) -> None:
        outcome = dice.choices(["answered", "unanswered", "denied"], [60, 1, 1])[0]
        rows.append({
            "from": end(source), "to": end(target), "protocol": "TCP", "port": PORTS.get(target.split("/")[-1], 8080), "outcome": outcome,
            "rule": f"isolated for ingress by {target}" if outcome == "denied" else None,
            "connections": dice.randrange(1, 90_000), "age_s": dice.randrange(60),
        })

    groups: list[list[str]] = []
    for number in range(-(-count // len(SERVICES))):
        namespace = NAMESPACES[number] if number < len(NAMESPACES) else f"team-{number}"
        names = [f"{namespace}/{name}" for name in SERVICES[:count - number * len(SERVICES)]]
        for place, name in enumerate(names[1:], start=1):
            for source in sorted({dice.choice(names[:(place + 1) // 2]) for _ in range(1 + place // 12)}):
                add(source, name)
        for group in dice.sample(groups[:(number + 1) // 2], min(1 + number // 8, number)):
            add(dice.choice(group[:8]), names[0])
        groups.append(names)
    add("Internet", groups[0][0])
    workloads = [{**end(name), "pods": dice.randrange(1, 6)} for names in groups for name in names]
    return {"flows": rows, "workloads": workloads, "covers_s": 86_400, "gaps": []}
