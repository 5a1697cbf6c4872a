"""Policies for the benchmarks."""

import json

from lab import wait_until

# The number of policies in force during the benchmarks of the data plane.
TABLE_POLICIES = 100


def policy(name, namespace, pods, ingress, egress):
    return {
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": name, "namespace": namespace},
        "spec": {"podSelector": pods, "policyTypes": ["Ingress", "Egress"], "ingress": ingress, "egress": egress},
    }


def typical(number, namespace, app, other_app, port=9000):
    """Returns a policy with selectors, a port range, a named port and an address block."""
    block = {"cidr": f"192.168.{number % 256}.0/24", "except": [f"192.168.{number % 256}.7/32"]}
    return policy(
        f"p{number}", namespace, {"matchLabels": {"app": app}},
        [{"from": [{"podSelector": {"matchLabels": {"app": other_app}}}], "ports": [{"port": "web"}, {"port": port, "endPort": port + 100}]},
         {"from": [{"ipBlock": block}]}],
        [{"to": [{"namespaceSelector": {"matchLabels": {"tier": f"t{number % 7}"}}}]}],
    )


def policies(count):
    """Returns policies. The first one selects all Pods of the namespace default and allows traffic between them. The others are for other namespaces."""
    every = {"podSelector": {}}
    allowing = policy("bench", "default", {}, [{"from": [every]}], [{"to": [every]}])
    return [allowing, *(typical(n, f"other{n % 10}", f"a{n % 50}", f"a{(n + 1) % 50}") for n in range(count - 1))][:count]


def cluster_policies(count: int) -> list[dict]:
    """Returns ClusterNetworkPolicies of both tiers. Each selects all Pods, and has a rule for each direction that matches no measured traffic."""
    def one(number: int) -> dict:
        team = {"namespaces": {"matchLabels": {"team": f"t{number}"}}}
        app = {"pods": {"podSelector": {"matchLabels": {"app": f"a{number}"}}}}
        others = [team, app, {"networks": [f"172.16.{number}.0/24", f"172.17.{number}.0/24"]}, {"nodes": {}}][number % 4]
        ports = {"protocols": [{"tcp": {"destinationPort": {"number": 1000 + number}}}]} if number % 2 else {}
        action = ["Deny", "Accept", "Pass"][number % 3]
        return {
            "apiVersion": "policy.networking.k8s.io/v1beta1", "kind": "ClusterNetworkPolicy", "metadata": {"name": f"c{number}"},
            "spec": {
                "tier": "Admin" if number < count / 2 else "Baseline", "priority": number, "subject": {"namespaces": {}},
                "ingress": [{"action": action, "from": [team], **ports}], "egress": [{"action": action, "to": [others], **ports}],
            },
        }

    return [one(number) for number in range(count)]


def apply(lab, folder, items, count, hosts):
    """Applies objects on the first of `hosts`, and waits until all of them enforce `count` policies."""
    path = folder / "policies.json"
    path.write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": items}), encoding="utf-8")
    if items:
        lab("weft", hosts[0], "policy", "apply", "-f", path)

    def in_force(host):
        status = lab.status(host)["policy"]
        return status["enforcing"] and status["policies"] == count

    for host in hosts:
        wait_until(60, f"the policies are not in force on h{host}", in_force, host)
