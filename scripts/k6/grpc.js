// Puts, takes and acknowledges messages over gRPC at a constant rate. See plan.js for variables.
//   RATE=500 DURATION=30s k6 run --no-usage-report --address '' scripts/k6/grpc.js
import { b64encode } from 'k6/encoding';
import grpc from 'k6/net/grpc';
import * as plan from './plan.js';

export const options = plan.optionsFor('grpc_req_duration');

const client = new grpc.Client(), payload = b64encode(plan.payload);
// With reflection, each connection would fetch the definitions during the measurement.
client.load(['../../proto'], 'ringway/v1/queue.proto');
let isConnected = false;

export function setup() {
  const queues = plan.names(crypto.randomUUID());
  for (const queue of queues) call('Declare', { queue, definition: plan.definition });
  return queues;
}

export default plan.counted((queue) => {
  call('Put', { queue, messages: [{ payload }] });
  const { lease, messages } = call('Take', { queue, messages_max: 1 });
  if (messages[0]?.payload !== payload) throw Error(`${queue} did not return the message`);
  return call('Ack', { queue, lease });
});

export function teardown(queues) {
  for (const queue of queues) call('Delete', { queue });
}

function call(method, request) {
  const { address, headers, timeout, tls } = plan, name = method.toLowerCase();
  if (!isConnected) client.connect(address, { plaintext: !tls, timeout });
  isConnected = true;
  const parameters = { metadata: headers, timeout, tags: { name } };
  const reply = client.invoke(`ringway.v1.QueueService/${method}`, request, parameters);
  if (reply.status === grpc.StatusOK) return reply.message;
  // k6 drops the text of an error whose details it cannot decode.
  throw Error(`${name} failed with gRPC status ${reply.status} ${reply.error?.message ?? ''}`);
}
