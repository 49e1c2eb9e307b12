// Clients of the package etcd3 replay a prefix each, and their process is busy once all watches are created.
// After a disconnection, etcd3 resumes above the header revision of "created", and so skips a replay that has not begun.
//
// Arguments: the endpoint, the number of clients, the events of each, the start revision, and the pause in seconds.
const { Etcd3 } = require('etcd3')

const endpoint = process.argv[2]
const [clientCount, eventsEach, startRevision, pauseSeconds] = process.argv.slice(3).map(Number)
const patienceSeconds = 30

const seen = new Set()
let created = 0
let disconnections = 0
let watchdog

function fail(reason) {
  console.error(`${reason}: got ${seen.size} of ${clientCount * eventsEach} events, after ${disconnections} disconnections`)
  process.exit(1)
}

function expectProgress() {
  clearTimeout(watchdog)
  watchdog = setTimeout(fail, patienceSeconds * 1000, `no event for ${patienceSeconds} s`)
}

function onCreated() {
  created++
  if (created === clientCount) {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, pauseSeconds * 1000) // blocks the event loop
  }
  expectProgress()
}

function onPut(kv) {
  seen.add(String(kv.key))
  if (seen.size === clientCount * eventsEach) {
    process.exit(0)
  }
  expectProgress()
}

async function main() {
  const grpcOptions = { 'grpc.use_local_subchannel_pool': 1, 'grpc.max_receive_message_length': -1 }
  const clients = Array.from({ length: clientCount }, () => new Etcd3({ hosts: endpoint, grpcOptions }))
  await Promise.all(clients.map(client => client.get('connect').string())) // so that the watches start together
  clients.forEach((client, i) => {
    const watcher = client.watch().prefix(`/${i}/`).startRevision(String(startRevision)).watcher()
    watcher.once('connected', onCreated)
    watcher.on('put', onPut)
    watcher.on('disconnected', () => disconnections++)
    watcher.on('error', fail)
  })
  expectProgress()
}

main().catch(fail)
