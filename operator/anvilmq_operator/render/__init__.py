"""Pure functions that render a Broker's Kubernetes manifests."""

from typing import Any

from anvilmq_operator.model import EffectiveBroker
from anvilmq_operator.render import network
from anvilmq_operator.render import tokens as t
from anvilmq_operator.render.names import Names

Manifest = dict[str, Any]


def common(
    names: Names, broker: EffectiveBroker, tokens: t.Tokens, ca: str | None
) -> list[Manifest]:
    """Render a Broker's manifests for any store. `ca` is the PEM certificate for clients."""
    manifests = [
        network.account(names, broker),
        t.admin(names, broker, tokens),
        t.binding(names, broker, tokens, ca),
        t.viewer(names, broker, tokens, ca),
        network.service(names, broker),
        network.headless(names, broker),
    ]
    if broker.spec.network_policy.enabled:
        manifests.append(network.policy(names, broker))
    return manifests
