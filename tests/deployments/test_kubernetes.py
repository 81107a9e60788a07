"""The procedures of docs/operations/scaling.md work with the pods of examples/kubernetes."""

import asyncio
import re
import shlex

import pytest
import yaml

from tests.deployments.builds import PREVIOUS_RELEASE, THIS_RELEASE
from tests.deployments.stateful_set import StatefulSet
from tests.support.documents import blocks, text_of
from tests.support.processes import DEADLINE_S

pytestmark = [pytest.mark.asyncio, pytest.mark.timeout(900)]

PAGE = "docs/operations/scaling.md"
KEY_USAGES = {"server auth": "serverAuth", "client auth": "clientAuth"}


async def update(pod, traffic, package=THIS_RELEASE):
    """One step of a rolling update."""
    await pod.terminate()
    assert pod.hook_status == 0, f"the preStop hook of {pod.name} failed"
    await traffic.until_progress()
    await pod.start(package)
    await pod.backend.until_ready()


async def test_an_update_from_the_previous_release_can_be_rolled_back_until_its_last_pod(network, balancer, traffic):
    kv = StatefulSet(network, balancer, 3)
    await kv.scale(3, PREVIOUS_RELEASE)
    await kv.until_ready()
    async with traffic.writing(["keys"]):
        for package, pods in (THIS_RELEASE, kv.pods[1:]), (PREVIOUS_RELEASE, kv.pods[1:]), (THIS_RELEASE, kv.pods):
            for pod in reversed(pods):
                await update(pod, traffic, package)
                await traffic.until_served_by(pod.backend)
    assert balancer.dropped == []
    await traffic.check_nothing_is_lost(["keys"], [pod.backend for pod in kv.pods])


async def issue(certificate, issuer):
    """Return the files of the secret that cert-manager makes for a Certificate's `spec`."""
    names = [f"DNS:{name}" for name in certificate["dnsNames"]] + [f"URI:{uri}" for uri in certificate.get("uris", [])]
    usages = [KEY_USAGES[usage] for usage in certificate["usages"] if usage in KEY_USAGES]
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30"
    await issuer.shell(f"{request} -subj /CN=ca -keyout ca.key -out ca.crt")
    await issuer.shell(
        f"{request} -subj /CN=kv -CA ca.crt -CAkey ca.key -keyout tls.key -out tls.crt -addext basicConstraints=CA:FALSE"
        f" -addext subjectAltName={','.join(names)} -addext extendedKeyUsage={','.join(usages)}"
    )
    return {name: issuer.path(name).read_text() for name in ("tls.crt", "tls.key", "ca.crt")}


async def test_the_hook_drains_pods_that_have_the_documented_certificate(network, balancer, traffic):
    certificate, addition = map(yaml.safe_load, blocks(f"{PAGE}#certificates-for-pods", "yaml"))
    (added,) = addition["containers"]
    (mount,) = added["volumeMounts"]
    assert addition["volumes"] == [{"name": mount["name"], "secret": {"secretName": certificate["spec"]["secretName"]}}]
    kv = StatefulSet(network, balancer, 3)
    (container,) = kv.spec["template"]["spec"]["containers"]
    assert added["name"] == container["name"]
    container["env"] += added["env"]
    for name, text in (await issue(certificate["spec"], network.add_machine("cert-manager"))).items():
        for pod in kv.pods:
            pod.machine.write(f"{mount['mountPath']}/{name}", text)

    await kv.scale(3)
    await kv.until_ready()
    async with traffic.writing(["keys"]):
        for pod in reversed(kv.pods):
            await update(pod, traffic)
    await traffic.check_nothing_is_lost(["keys"], [pod.backend for pod in kv.pods])


async def start_five_pods(network, balancer, traffic):
    """The last two pods vote, because each is alone in its zone. They also terminate well after the other three."""
    kv = StatefulSet(network, balancer, 5)
    for pod, zone in zip(kv.pods, "aaabc", strict=True):
        pod.zone = zone
    for pod in kv.pods[3:]:
        pod.termination_delay_s = 10
    await kv.scale(5)
    await kv.until_ready()
    async with traffic.writing(["keys"]), asyncio.timeout(DEADLINE_S):
        while not {"kv-3", "kv-4"} <= await kv.voters():
            await traffic.until_progress()
    return kv


async def kubectl(kv, command):
    match shlex.split(command):
        case ["scale", "statefulset", "kv", replicas]:
            await kv.scale(int(replicas.removeprefix("--replicas=")))
        case ["wait", "--for=condition=Ready", *_]:
            await kv.until_ready()
        case ["wait", condition, "statefulset/kv", _]:
            await kv.until_terminated()
            assert condition == f"--for=jsonpath={{.status.replicas}}={sum(pod.is_running for pod in kv.pods)}"
        case _:
            pytest.fail(f"this test cannot follow: kubectl {command}")


async def test_three_pods_restart_a_cluster_of_five_that_was_scaled_to_zero_as_documented(network, balancer, traffic):
    kv = await start_five_pods(network, balancer, traffic)
    for command in re.findall(r"\$ kubectl (.*)", text_of(f"{PAGE}#scaling-to-zero")):
        await kubectl(kv, command)
    await kv.until_terminated()
    assert not any(pod.is_running for pod in kv.pods)

    await kv.scale(3)
    await kv.until_ready()
    async with traffic.writing(["keys"]):
        assert await kv.voters() == {"kv-0", "kv-1", "kv-2"}
    await traffic.check_nothing_is_lost(["keys"], [pod.backend for pod in kv.pods[:3]])


async def test_five_pods_restart_a_cluster_that_was_scaled_straight_to_zero(network, balancer, traffic):
    kv = await start_five_pods(network, balancer, traffic)
    await kv.scale(0)
    await kv.until_terminated()

    await kv.scale(3)
    await asyncio.sleep(10)  # several elections
    assert balancer.ready == [], "the first three pods have a quorum, so the page's warning is outdated"
    await kv.scale(5)
    await kv.until_ready()
    await traffic.check_nothing_is_lost(["keys"], [pod.backend for pod in kv.pods])
