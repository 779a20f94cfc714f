// Puts, takes and acknowledges messages over HTTP at a constant rate. See plan.js for variables.
//   RATE=500 DURATION=30s k6 run --no-usage-report --address '' scripts/k6/http.js
import http from 'k6/http';
import * as plan from './plan.js';

export const options = plan.optionsFor('http_req_duration');

export function setup() {
  const queues = plan.names(crypto.randomUUID());
  for (const queue of queues) request('declare', 'PUT', queue, JSON.stringify(plan.definition));
  return queues;
}

export default plan.counted((queue) => {
  request('put', 'POST', `${queue}/messages`, plan.payload);
  const { lease, messages } = request('take', 'POST', `${queue}/take`);
  if (messages[0]?.payload !== plan.payload) throw Error(`${queue} did not return the message`);
  return request('ack', 'POST', `${queue}/ack`, JSON.stringify({ lease }));
});

export function teardown(queues) {
  for (const queue of queues) request('delete', 'DELETE', queue);
}

function request(name, method, path, body = null) {
  const { address, headers, timeout, tls } = plan;
  const url = `${tls ? 'https' : 'http'}://${address}/v1/queues/${path}`;
  const reply = http.request(method, url, body, { headers, timeout, tags: { name } });
  if (reply.error_code) throw Error(`${name} failed: ${reply.error || reply.body}`);
  return reply.json();
}
