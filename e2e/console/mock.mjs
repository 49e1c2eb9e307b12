// Answers for states that a healthy cluster does not have, with names that a page could take for markup.
// The pages and their headers come from a real node all the same.

const b64 = (text) => Buffer.from(text).toString('base64')
export const evil = '<img src=x onerror=alert(1)>'
export const backwards = 'pod\u202egnp.exe'

const now = Date.now()
const id = (n) => String(0xa000000000000000n + BigInt(n))
const nodes = ['n1', 'n2', evil, 'n4', 'n5'].map((name, i) => ({
  standing: {
    node: {
      id: id(i),
      name,
      client_urls: [`http://10.0.0.${i + 1}:2379`],
      peer_urls: [`http://10.0.0.${i + 1}:2380`],
      labels: { zone: 'abcab'[i], rack: `r${i}` },
      state: [undefined, undefined, 'NODE_DRAINING', 'NODE_LEAVING', undefined][i],
    },
    live: i !== 4,
    silent_ms: i === 4 ? '41000' : undefined,
    capacity_bytes: String(500n << 30n),
    free_bytes: String(BigInt(400 - 80 * i) << 30n),
    replicas: 1204 - 200 * i,
    leaders: i < 2 ? 602 : 0,
    bytes: String(BigInt(90 + i) << 30n),
    writes: 4000 / (i + 1),
    reads: 16_000 / (i + 1),
  },
  version: '0.4.0',
  state: ['up', 'up', 'drained', 'decommissioning: 61%, about 9m left', 'unreachable for 41s'][i],
  slow: i === 1 ? 'log syncs take 480ms' : undefined,
  broken_links: i === 0 ? [{ node: id(1), broken_ms: '9000', via: id(3) }] : undefined,
  rates: { writes: 4000 / (i + 1), reads: 16_000 / (i + 1) },
  used_bytes: String(BigInt(100 + i) << 30n),
}))

const step = (n) => ({
  kind: ['add-learner', 'promote', 'transfer-leader', 'split', 'merge', 'remove-replica'][n % 6],
  range_id: String(n + 7),
  node: id(n % 4),
  remove: id((n + 1) % 4),
  key: b64(`\x02/registry/pods/${evil}`),
  other: String(n + 8),
  scheduler: ['repair', 'replicas', 'leaders', 'split', 'merge'][n % 5],
  reason: `changed less than ${5 + (n % 2)} min ago`,
  since_ms: '42000',
  text: n % 3 ? `range ${n + 7} gets a replica on n4` : `range ${n + 7} is split at "/registry/pods/${evil}"`,
  done_bytes: '41000000',
  total_bytes: '67000000',
})

const rebalancing = {
  replicas_left: 90,
  replicas_done: 30,
  text: '90 replicas left, about 9m',
  waits_for: ['merge is paused: run `pontoon balance resume`'],
}
const fault_tolerance = {
  nodes: 1,
  domains: [{ label: 'zone', tolerated: ['b', 'c'], fatal: ['a'] }],
  text: '1 node failure, but not the loss of zone a',
  rules: [
    { replicas: 5, tolerance: { nodes: 2, text: '2 node failures, or the loss of any one zone' } },
    { prefix: evil, replicas: 5, tolerance: { nodes: 2, text: '2 node failures, or the loss of any one zone' } },
    { prefix: '/registry/events/', replicas: 3, tolerance: { nodes: 1, text: '1 node failure, but not the loss of zone a' } },
  ],
}
const rules = [
  { prefix: '/registry/events/', replicas: 3, require: ['pool=events'], nodes: [id(0), id(1), id(3)], ranges: 8, state: 'met' },
  { prefix: evil, forbid: ['zone=a'], leaders: ['zone=b'], ranges: 8, pending: 3, state: '3 of 8 ranges pending' },
  { prefix: '/eu/', require: ['region=eu'], ranges: 1, state: 'cannot be met', unmet: 'no node has region=eu' },
]

export const overview = {
  rebalancing,
  fault_tolerance,
  cluster_id: '1234567890123456789',
  revision: '48112001',
  node: id(0),
  leader: id(0),
  sequencer: id(0),
  problems: [
    {
      text: 'range 7 has had no leader for 14s: nothing can be written to keys from "/registry/pods/a" to "/registry/pods/k"',
      kind: 'range-no-leader',
      ranges: ['7'],
      ranges_total: 1,
      since_ms: '14000',
      severe: true,
    },
    {
      text: 'n5 unreachable for 41s: 212 ranges under-replicated',
      kind: 'node-silent',
      node: id(4),
      ranges: ['7', '8', '9', '10'],
      ranges_total: 212,
      since_ms: '41000',
      remedy: 'restart the node',
    },
  ],
  next: [{ text: 'the replicas of n5 are replaced', in_ms: '259000', takes_ms: '360000' }],
  nodes,
  may_fail: 1,
  verdict: '2 problems',
  survives: '1 node failure',
  fills: 'n1 20%; full in 19d at the growth rate of the last 7d',
  replication_factor: 3,
  advice: [{ text: 'with 3 replicas the cluster tolerates 1 node failure', remedy: 'run `pontoon balance settings replicas=5`' }],
  history: Array.from({ length: 100 }, (_, i) => ({
    age_ms: String(5000 * (100 - i)),
    rates: { writes: 1000 + i, reads: 2000 + i, write_p99_us: '7000' },
  })),
  backups: {
    last_snapshot_unix_ms: String(now - 3 * 86_400_000),
    locations: [
      {
        location: 's3://backups/prod',
        every_seconds: '300',
        last_unix_ms: String(now - 200_000),
        last_revision: '48000000',
        encrypted: true,
      },
      { location: `/mnt/${evil}`, every_seconds: '3600', error: 'permission denied' },
    ],
  },
  ranges: 1204,
  rates: { writes: 8120, reads: 31_400, events: 52_000, write_p99_us: '11000', read_p99_us: '4000', event_late_ms: '200' },
  full_in_seconds: String(19 * 86_400),
  paused: [{ scheduler: 'merge', text: `merge is paused by ${evil} since 2026-12-22 19:28 UTC` }],
  under_way: [0, 1, 2, 3].map(step),
  jobs: [{ id: '3', kind: 'move', range_id: '12', from: id(0), to: id(3), created_unix: '1' }],
  events: Array.from({ length: 12 }, (_, i) => ({
    time_unix_ms: String(now - i * 600_000),
    text: `range ${i + 3} was split at ${backwards}`,
    kind: 'range',
  })),
  errors: ['the growth of n5 is unknown'],
}

const words = ['Pods', 'Leases', 'Events', 'ConfigMaps', evil]
function ranges({ after = '0', limit = 100, search = '', order }) {
  const total = order === 'PROBLEMS' ? 1 : 100_000
  const first = /^\d+$/.test(search) ? Number(search) - 3 : Number(after)
  const rows = Array.from({ length: Math.min(limit, total, /^\d+$/.test(search) ? 1 : limit) }, (_, k) => {
    const i = first + k
    return {
      range: {
        id: String(i + 3),
        start: b64(`\x02/registry/${words[i % 5].toLowerCase()}/${'namespace-'.repeat(i % 7)}${i}`),
        end: b64(`\x02/registry/${words[i % 5].toLowerCase()}/${i + 1}`),
        generation: '4',
        replicas: [0, 1, 2].map((n) => ({ node: id((n + i) % 5), replica: String(n + 1), learner: i % 9 === 2 && n === 2 })),
      },
      leader: id(i % 5),
      bytes: String(61_000_000 + i),
      writes: 1204 / (i + 1),
      reads: 8120 / (i + 1),
      what: `${words[i % 5]} a…k`,
      problem: i === 4 ? 'is under-replicated' : undefined,
      doing: i === 6 ? 'gets a replica on n4' : undefined,
    }
  })
  return { ranges: rows, next: rows.length === limit ? String(first + limit) : undefined, total, leader: id(0) }
}

function heat({ columns = 256, rows = 240, from_unix, to_unix, prefixes }) {
  if (prefixes) {
    const busiest = ['/registry/leases/kube-node-lease/', `/registry/pods/${evil}/`, '']
    return { prefixes: busiest.map((prefix, i) => ({ prefix: b64(prefix), per_second: 600 / (i + 1), share: 0.5 / (i + 1) })) }
  }
  const to = Number(to_unix ?? now / 1000)
  const from = Number(from_unix ?? to - 7200)
  const n = { c: Math.min(columns, 120), r: Math.min(rows, 120) }
  const at = (c) => String(Math.floor(from + ((to - from) * c) / n.c))
  const kinds = [
    ['Leases kube-node-lease', '/registry/leases/kube-node-lease/node-'],
    ['Pods default', '/registry/pods/default/web-'],
    [`Pods ${evil}`, `/registry/pods/${evil}/`],
    ['Events default', '/registry/events/default/'],
  ]
  return {
    rows: Array.from({ length: n.r }, (_, r) => {
      const [what, key] = kinds[Math.floor((4 * r) / n.r)]
      return { start: b64(`${key}${String(r).padStart(4, '0')}`), what, range_id: String(3 + Math.floor((4 * r) / n.r)) }
    }),
    columns: Array.from({ length: n.c }, (_, c) => ({
      from_unix: at(c),
      to_unix: at(c + 1),
      revision: String(48_000_000 + 1000 * c),
    })),
    heat: Array.from({ length: n.r * n.c }, (_, i) => {
      const [r, c] = [Math.floor(i / n.c), i % n.c]
      if (c < 5 && r > n.r * 0.75) return -1
      return r < n.r / 4
        ? 60 + 10 * Math.sin(r)
        : r < n.r / 2
          ? 30 * Math.exp(-(((c - 60 - r / 4) / 14) ** 2))
          : r % 11 === 0
            ? 3
            : 0.2
    }),
    errors: [`node ${evil} has not answered in time`],
  }
}

const keys = ({ prefix = '' }) => {
  const p = Buffer.from(prefix, 'base64').toString('latin1')
  const names = ['kube-system/', 'default/', 'coredns-5d78', 'coredns-7f31', evil, backwards, 'a b', `long-${'x'.repeat(200)}`]
  const children = names.map((n, i) => ({
    key: b64(p + n),
    directory: n.endsWith('/'),
    bytes: String(4100 * (i + 1)),
    mod_revision: '48112001',
  }))
  return {
    children: [...children, { key: Buffer.from([...Buffer.from(p), 0, 255, 10]).toString('base64'), bytes: '3' }],
    next: b64('x'),
    bytes: '61000000',
    revision: '48112001',
  }
}

const slow = {
  requests: Array.from({ length: 9 }, (_, i) => ({
    time_unix_ms: String(now - i * 31_000),
    node: id(i % 3),
    method: 'KV/Range',
    key: b64('/registry/pods/default/'),
    range_end: b64('/registry/pods/default0'),
    what: i === 3 ? evil : 'Pods in default',
    took_us: String(1_900_000 - i * 90_000),
    parts: [
      { text: 'for the replica, which was behind', took_us: '1700000', range_id: '7', node: id(1) },
      { text: 'sending', took_us: '100000' },
    ],
    client: '10.0.0.9:41234',
    user: i % 2 ? evil : '',
    error: i === 5 ? 'the client has gone' : undefined,
  })),
}

const watchers = {
  total: '2100',
  watchers: Array.from({ length: 12 }, (_, i) => ({
    node: id(i % 3),
    client: `10.0.0.9:${41_000 + i}`,
    key: b64('/registry/pods/'),
    range_end: b64('/registry/pods0'),
    what: 'Pods',
    late_ms: i < 3 ? '230' : undefined,
    revision: '48112001',
    events: 52.5,
  })),
}

const transactions = {
  transactions: [
    {
      node: id(0),
      range_id: '7',
      id: 'a1b2',
      anchor: '9',
      age_ms: '3100',
      locks: 2,
      keys: [b64('/app/a'), b64(evil)],
      waiting: 3,
      state: 'its coordinator is dead; range 9 decides in 2 s',
    },
  ],
}

const leases = { leases: [{ ID: '7587856472' }, { ID: '7587856473' }] }
const audit = {
  lines: [
    {
      time: new Date(now).toISOString(),
      node: 'n1',
      user: evil,
      address: '10.0.0.9:1',
      method: 'Admin/RangeSplit',
      keys: [{ key: backwards }],
      revision: 3,
      code: 'OK',
    },
    { time: new Date(now).toISOString(), node: 'n1', method: 'Auth/Authenticate', request: { user: 'root' }, outcome: 'refused' },
  ].map((l) => b64(JSON.stringify(l))),
}

const lines = ['Range 7 is where it is because n1, n2 and n4 are in different zones.', `Its leader is on n1: ${evil}`]

/** Answers by the path of the call. */
const tenants = [
  {
    label: 'blue',
    users: ['blue', evil, backwards],
    limits: { bytes: '8589934592', keys: '10000000', writes: '100' },
    measured: true,
    bytes: '7589934592',
    keys: '1234567',
    load: { writes: 99, rejected: 3 },
    adoptions: [{ name: 'old', phase: 'copying', source: 'https://old.example:2379', error: evil }],
  },
  { label: evil, leases: '-1' },
  { label: 'long'.repeat(30), users: ['long'], full: 2 },
].map((t) => ({ ...t, tenant: { prefix: b64(`/${t.label}/`) } }))

export const answers = {
  'pontoon/v1/tenant/list': () => ({ tenants, errors: ['node n5 cannot be reached'] }),
  'pontoon/v1/overview': () => overview,
  'pontoon/v1/ranges': ranges,
  'pontoon/v1/range/show': ({ range_id }) => {
    const [row] = ranges({ search: range_id }).ranges
    return {
      range: {
        range: row.range,
        leader: row.leader,
        term: '7',
        replicas: row.range.replicas
          .slice(1)
          .map((r) => ({ ...r, applied_index: '12', commit_index: '13', size_bytes: '61000000' })),
      },
      errors: ['node n5 cannot be reached'],
    }
  },
  'pontoon/v1/plan': (q) => ({
    lines: q.range_id || q.node ? lines : undefined,
    rules: q.rules && { rules },
    rebalancing,
    history: q.history && {
      state: 'active',
      text: 'not at rest: steps are in progress',
      since_unix_ms: '1700000000000',
      causes: [
        {
          cause: 'replicas',
          meaning: 'evens out replicas and bytes across nodes',
          hour: { steps: '12', copies: '12', bytes: '700000000' },
          day: { steps: '1400', copies: '1400', bytes: '91000000000' },
        },
      ],
      changes: [
        {
          time_unix_ms: '1700000900000',
          kind: 'move',
          range_id: '7',
          bytes: '61000000',
          cause: 'replicas',
          reason: 'evens out replicas by disk size',
          text: `moved from ${evil} to n2`,
        },
      ],
    },
    fault_tolerance,
    steps: [0, 1, 2, 3, 4, 5].map(step),
    under_way: [0, 1].map(step),
    refusals: Array.from({ length: 30 }, (_, i) => step(i)),
    more_refusals: 382,
    tolerance: 1,
    verdict: q.suppose && {
      effects: [
        `${evil} will move its 1,004 replicas (91.0 GiB) to other nodes.`,
        'Node failures tolerated: 1 now, 0 afterwards.',
      ],
      warnings: [`Do not stop it at the same time as ${evil}.`],
    },
    jobs: overview.jobs,
    nodes: nodes.map((n) => n.standing),
  }),
  'pontoon/v1/range/split': ({ preview }) => ({
    before: [{ id: '7' }],
    after: [{ id: '7' }, { id: '99' }],
    lines: preview ? [`Range 7 ("/registry/pods/a" to "/registry/pods/k") will be split at ${evil}.`] : [],
  }),
  'pontoon/v1/settings': () => ({
    settings: [
      { name: 'balance', value: b64('{"splitBytes":134217728,"repairAfter":9223372036854775807,"paused":{"merge":true}}') },
    ],
  }),
  'pontoon/v1/memory': ({ node }) => ({
    nodes: [{ node, process: { uptime_ms: '10800000', cpu_ms: '10800000', cpus: 4, resident_bytes: String(3n << 30n) } }],
  }),
  'pontoon/v1/keys': keys,
  'pontoon/v1/heat': heat,
  'pontoon/v1/slow': () => slow,
  'pontoon/v1/user/usage': () => ({
    users: [{ user: 'tenant-7', share: 0.93, resource: 'bytes', reads: 410, bytes: 8e7, connections: '122' }],
  }),
  'pontoon/v1/watchers': () => watchers,
  'pontoon/v1/transactions': () => transactions,
  'pontoon/v1/audit': () => audit,
  'v3/lease/leases': () => leases,
  'v3/lease/timetolive': ({ ID }) => ({ ID, TTL: '12', grantedTTL: '60', keys: [b64('/app/a')] }),
}

/** Has a page get these answers; other calls go to the node. */
export async function mock(page, changed = {}) {
  const all = { ...answers, ...changed }
  await page.route(/\/(v3|pontoon\/v1)\//, (route) => {
    const answer = all[new URL(route.request().url()).pathname.slice(1)]
    return answer ? route.fulfill({ json: answer(route.request().postDataJSON() ?? {}) }) : route.continue()
  })
}
