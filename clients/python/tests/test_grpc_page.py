"""Runs the program in docs/grpc.md with the code that protoc generates from `proto/`."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from server import MANUAL, ROOT

PAGE = (MANUAL / "docs/grpc.md").read_text()


def block(kind: str) -> str:
    _, _, rest = PAGE.partition(f"\n```{kind}\n")
    text, _, _ = rest.partition("```\n")
    assert text, f"the page has no block of {kind}"
    return text


def run_with_services(program: str, at: Path, *arguments: str, proto: Path = ROOT / "proto") -> str:
    """The output of a program that uses the code generated from `proto`."""
    files = sorted(str(file) for file in (proto / "ringway/v1").glob("*.proto"))
    out = [f"--python_out={at}", f"--grpc_python_out={at}"]
    protoc = [sys.executable, "-m", "grpc_tools.protoc", "-I", str(proto), *out, *files]
    subprocess.run(protoc, check=True, timeout=60)
    # The native client in this environment has a package of the same name, which must not be used.
    (at / "ringway/__init__.py").touch()
    (at / "program.py").write_text(program)
    command = [sys.executable, str(at / "program.py"), *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_python_s_grpcio_follows_the_document(address: str, tmp_path: Path) -> None:
    program = block("python").replace("localhost:7311", address)
    assert run_with_services(program, tmp_path) == block("text")


def test_a_thousand_calls_of_grpcio_wait_on_one_channel(address: str, tmp_path: Path) -> None:
    program = f"""
import grpc
from ringway.v1 import ingest_pb2, ingest_pb2_grpc, message_pb2, queue_pb2, queue_pb2_grpc

channel = grpc.insecure_channel("{address}")
queues = queue_pb2_grpc.QueueServiceStub(channel)
queues.Declare(queue_pb2.DeclareRequest(queue="crowd"))
wanted = queue_pb2.TakeRequest(queue="crowd", wait_ms=30000)
# One of them is given up, and takes nothing.
takes = [queues.Take.future(wanted, timeout=30) for _ in range(1001)]
takes.pop().cancel()
messages = [message_pb2.Message(payload=b"%d" % at) for at in range(1000)]
producers = ingest_pb2_grpc.IngestServiceStub(channel)
producers.Ingest(ingest_pb2.IngestRequest(queue="crowd", messages=messages))
print(sorted(int(take.result().messages[0].payload) for take in takes) == list(range(1000)))
"""
    assert run_with_services(program, tmp_path) == "True\n"


def test_health_and_reflection_answer_their_own_clients(address: str) -> None:
    program = """
import sys
import grpc
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import (
    ProtoReflectionDescriptorDatabase,
)
channel = grpc.insecure_channel(sys.argv[1])
print(health_pb2_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest()).status)
files = ProtoReflectionDescriptorDatabase(channel)
print("ringway.v1.QueueService" in files.get_services())
print(files.FindFileContainingSymbol("ringway.v1.Message").name)
"""
    command = [sys.executable, "-c", program, address]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert done.stdout == "1\nTrue\nringway/v1/message.proto\n", done.stderr


def test_workflows_have_a_service(address: str, tmp_path: Path) -> None:
    program = f"""
import grpc
from ringway.v1 import workflow_pb2 as of, workflow_pb2_grpc

flows = workflow_pb2_grpc.WorkflowServiceStub(grpc.insecure_channel("{address}"))
order = dict(workflow="grpc")
definition = "[a]\\nqueue = 'grpc-steps'\\n[ok]\\nsignal = true\\nafter = 'a'\\n"
print(flows.Define(of.DefineRequest(definition=definition, **order)).version)
one = dict(id="1", **order)
print([flows.Start(of.StartRequest(input=b"\\xff", **one)).started for _ in range(2)])
watched = flows.Watch(of.GetWorkflowStateRequest(**one))
print(next(watched).input)
flows.Retry(of.RetryRequest(step="a", **one))
flows.Complete(of.StepResult(step="a", result=b"paid", **one))
flows.Signal(of.StepResult(step="ok", result=b"yes", **one))
print([step.state for step in list(watched)[-1].steps])
print(flows.GetWorkflowState(of.GetWorkflowStateRequest(**one)).result)
flows.Start(of.StartRequest(id="2", **order))
flows.Cancel(of.CancelRequest(id="2", **order))
page = flows.ListInstances(of.ListInstancesRequest(after="1", **order))
print([(state.id, state.state) for state in page.instances], page.more)
try:
    flows.GetWorkflowState(of.GetWorkflowStateRequest(id="3", **order))
except grpc.RpcError as why:
    print(why.code().name, why.details())
"""
    assert run_with_services(program, tmp_path).splitlines() == [
        "1",
        "[True, False]",
        "b'\\xff'",
        "['done', 'done']",
        "b'yes'",
        "[('2', 'cancelled')] False",
        "NOT_FOUND the workflow has no instance '3'",
    ]
