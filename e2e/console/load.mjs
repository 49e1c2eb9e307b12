// The load of a small Kubernetes cluster, mostly node lease renewals, and of an application with its own keys.

const field = (n, bytes) => {
  const b = Buffer.from(bytes)
  const length = []
  let l = b.length
  for (; l > 0x7f; l >>= 7) length.push((l & 0x7f) | 0x80)
  return Buffer.concat([Buffer.from([...tag(n, 2), ...length, l]), b])
}
const tag = (n, type) => (n < 16 ? [(n << 3) | type] : [(((n << 3) | type) & 0x7f) | 0x80, n >> 4])
const number = (n, value) => {
  const out = tag(n, 0)
  for (; value > 0x7f; value = Math.floor(value / 128)) out.push((value % 128) | 0x80)
  return Buffer.from([...out, value])
}
const entry = (key, value) => Buffer.concat([field(1, key), field(2, value)])

/** A Kubernetes object in its envelope. */
export function object(kind, version, namespace, name, labels, spec) {
  const meta = Buffer.concat([
    field(1, name),
    field(3, namespace),
    field(5, '7c1f6e4e-0d0e-4a53-9a53-1f0c51b5a9be'),
    field(8, number(1, 1_766_400_000)),
    ...Object.entries(labels).map(([k, v]) => field(11, entry(k, v))),
  ])
  const raw = Buffer.concat([field(1, meta), spec])
  return Buffer.concat([Buffer.from('k8s\0'), field(1, Buffer.concat([field(1, version), field(2, kind)])), field(2, raw)])
}

const podValue = (namespace, name, phase) =>
  object(
    'Pod',
    'v1',
    namespace,
    name,
    { 'k8s-app': name.replace(/-[^-]*$/, ''), tier: 'node' },
    Buffer.concat([
      field(
        2,
        Buffer.concat([
          field(2, Buffer.concat([field(1, 'main'), field(2, 'registry.example/dns:v1.12.0')])),
          field(3, 'Always'),
          field(10, 'node-7'),
        ]),
      ),
      field(3, Buffer.concat([field(1, phase), field(5, '10.0.0.7'), field(6, '10.244.3.9')])),
    ]),
  )

export const pod = '/registry/pods/kube-system/coredns-5d78'
const namespaces = ['default', 'kube-system', 'monitoring', 'shop', 'web']
export const splits = [
  '/app/jobs/',
  '/app/sessions/',
  '/registry/events/',
  '/registry/leases/',
  ...namespaces.map((ns) => `/registry/pods/${ns}/`),
  '/registry/services/',
]
const pick = (all) => all[Math.floor(Math.random() * all.length)]

export class Load {
  constructor(cluster) {
    this.cluster = cluster
  }

  async fill() {
    for (const ns of namespaces) {
      for (let i = 0; i < 12; i++) {
        const name = `${ns === 'kube-system' ? 'proxy' : 'web'}-${(i * 7919).toString(36).padStart(4, 'x')}`
        await this.cluster.put(`/registry/pods/${ns}/${name}`, podValue(ns, name, 'Running'))
        await this.cluster.put(`/registry/services/specs/${ns}/${name}`, object('Service', 'v1', ns, name, {}, Buffer.alloc(0)))
      }
    }
    for (const phase of ['Pending', 'Pending', 'Running'])
      await this.cluster.put(pod, podValue('kube-system', 'coredns-5d78', phase))
  }

  start() {
    this.end = new AbortController()
    const { signal } = this.end
    const watch = async (prefix, node) => {
      const key = Buffer.from(prefix)
      const end = Buffer.from(key)
      end[end.length - 1]++
      const body = JSON.stringify({ create_request: { key: key.toString('base64'), range_end: end.toString('base64') } })
      const r = await fetch(`${node.url}/v3/watch`, { method: 'POST', body, signal })
      for await (const _ of r.body);
    }
    const write = async (node) => {
      while (!signal.aborted) {
        const ns = pick(namespaces)
        const i = Math.floor(Math.random() * 40)
        const key = pick([
          ...Array(5).fill(`/registry/leases/kube-node-lease/node-${i % 12}`),
          ...Array(2).fill(`/app/sessions/${i % 8}`),
          ...Array(Math.floor(Date.now() / 120_000) % 2 ? 6 : 1).fill(`/app/jobs/${i % 6}`), // a periodic batch job
          `/registry/events/${ns}/web.${i % 2}`,
          `/registry/pods/${ns}/web-${i % 2}`,
        ])
        const value = Buffer.from(`${key} ${Date.now()}`).toString('base64')
        await this.cluster.call('v3/kv/put', { key: Buffer.from(key).toString('base64'), value }, node.url)
        for (let reads = 0; reads < 2; reads++)
          await this.cluster.call('v3/kv/range', { key: Buffer.from(key).toString('base64') }, node.url)
        await new Promise((r) => setTimeout(r, 25 + 8 * Math.sin(Date.now() / 20_000)))
      }
    }
    const prefixes = ['/registry/pods/', '/registry/leases/', '/registry/events/', '/registry/services/']
    this.all = [...prefixes.map((p, i) => watch(p, this.cluster.nodes[i % 3])), ...this.cluster.nodes.map(write)]
    for (const one of this.all) one.catch(() => {})
  }

  async stop() {
    this.end?.abort()
    await Promise.allSettled(this.all ?? [])
  }
}
