// Clusters of real processes, for one test file each.
import { execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtemp, rm } from 'node:fs/promises'
import { createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'

const run = promisify(execFile)
const root = new URL('../..', import.meta.url).pathname

let built
/** The binary: $PONTOON, or one that is built for this process. */
export function binary() {
  built ??= (async () => {
    if (process.env.PONTOON) return process.env.PONTOON
    const dir = await mkdtemp(join(tmpdir(), 'pontoon-console-bin-'))
    process.once('exit', () => spawn('rm', ['-r', dir], { detached: true, stdio: 'ignore' }).unref())
    const path = join(dir, 'pontoon')
    await run('go', ['build', '-o', path, './cmd/pontoon'], { cwd: root })
    return path
  })()
  return built
}

/** Free ports. They are taken all at once, so that no two are the same. */
async function ports(n) {
  const servers = Array.from({ length: n }, () => createServer().listen(0, '127.0.0.1'))
  await Promise.all(servers.map((s) => once(s, 'listening')))
  const found = servers.map((s) => s.address().port)
  await Promise.all(servers.map((s) => once(s.close(), 'close')))
  return found
}

/** Makes a certificate, and returns its files. Chromium does not support the curve of those from --auto-tls. */
export async function selfSigned(dir, name) {
  const [cert, key] = [join(dir, `${name}.crt`), join(dir, `${name}.key`)]
  const subject = ['-subj', `/CN=${name}`, '-addext', 'subjectAltName=IP:127.0.0.1']
  await run('openssl', ['req', '-x509', '-newkey', 'rsa:2048', '-nodes', ...subject, '-out', cert, '-keyout', key])
  return { cert, key }
}

export const b64 = (text) => Buffer.from(text).toString('base64')

/** Polls until a function returns a truthy value, and returns that. */
export async function until(what, find, within = 60_000) {
  for (const end = Date.now() + within; Date.now() < end; await new Promise((r) => setTimeout(r, 200))) {
    const found = await find()
    if (found) return found
  }
  throw new Error(`timed out waiting for ${what}`)
}

export class Cluster {
  consoles = []

  /** Starts nodes with these names, and waits until all are ready. With `tls`, each also has a `secureUrl`. */
  static async start({ names = ['n1', 'n2', 'n3'], flags = [], each = () => [], tls = false } = {}) {
    const c = new Cluster()
    c.bin = await binary()
    c.dir = await mkdtemp(join(tmpdir(), 'pontoon-console-'))
    c.tls = tls && (await selfSigned(c.dir, 'server'))
    const certificate = tls ? ['--cert-file', c.tls.cert, '--key-file', c.tls.key] : []
    const free = await ports(3 * names.length)
    const members = names.map((name, i) => `${name}=http://127.0.0.1:${free[2 * i + 1]}`).join(',')
    c.nodes = names.map((name, i) => {
      const client = `http://127.0.0.1:${free[2 * i]}`
      const peer = `http://127.0.0.1:${free[2 * i + 1]}`
      const args = ['server', '--name', name, '--data-dir', join(c.dir, `node${i}`), '--initial-cluster', members]
      const secureUrl = `https://127.0.0.1:${free[2 * names.length + i]}`
      args.push('--listen-client-urls', tls ? `${client},${secureUrl}` : client, '--advertise-client-urls', client)
      args.push(...certificate)
      args.push('--listen-peer-urls', peer, '--initial-advertise-peer-urls', peer, '--log-level', 'error', ...flags, ...each(i))
      const node = { name, url: client, secureUrl, log: '' }
      node.process = spawn(c.bin, args, { stdio: ['ignore', 'pipe', 'pipe'] })
      for (const out of [node.process.stdout, node.process.stderr]) out.on('data', (d) => (node.log += d))
      node.ended = once(node.process, 'exit')
      return node
    })
    try {
      await Promise.all(c.nodes.map((n) => c.ready(n)))
    } catch (e) {
      await c.stop()
      throw e
    }
    return c
  }

  get url() {
    return this.nodes[0].url
  }

  async ready(node) {
    const end = Date.now() + 60_000
    for (;;) {
      const ok = await fetch(`${node.url}/readyz`).then(
        (r) => r.ok,
        () => false,
      )
      if (ok) return
      if (node.process.exitCode !== null || Date.now() > end) throw new Error(`${node.name} does not get ready:\n${node.log}`)
      await new Promise((r) => setTimeout(r, 50))
    }
  }

  async call(path, body = {}, url = this.url, token = this.token) {
    const r = await fetch(`${url}/${path}`, {
      method: 'POST',
      headers: token ? { Authorization: token } : {},
      body: JSON.stringify(body),
    })
    const text = await r.text()
    if (!r.ok) throw new Error(`${path}: ${r.status} ${text}`)
    return JSON.parse(text)
  }

  put(key, value) {
    return this.call('v3/kv/put', { key: Buffer.from(key).toString('base64'), value: Buffer.from(value).toString('base64') })
  }

  /** What a command says. */
  async run(...args) {
    // The exit code of cluster status says whether there are problems.
    const { stdout } = await run(this.bin, [...args, '--endpoints', this.url.slice(7)]).catch((e) => e)
    return stdout
  }

  /** The error of a command that must fail. */
  async refusal(...args) {
    const { stderr, code } = await run(this.bin, [...args, '--endpoints', this.url.slice(7)]).catch((e) => e)
    if (!code) throw new Error(`pontoon ${args.join(' ')} has succeeded`)
    return stderr.replace(/^(Cluster: .*\n)?pontoon: /, '').trim()
  }

  node(name) {
    return this.nodes.find((n) => n.name === name)
  }

  /** What a command says in JSON. */
  async pontoon(...args) {
    return JSON.parse(await this.run(...args, '-o', 'json'))
  }

  /** Runs `pontoon console`, and returns the address that it prints. */
  async console(flags, endpoint = this.url) {
    const p = spawn(this.bin, ['console', '--endpoints', endpoint, ...flags], { stdio: ['ignore', 'pipe', 'inherit'] })
    this.consoles.push({ process: p, ended: once(p, 'exit') })
    let out = ''
    for await (const part of p.stdout.iterator({ destroyOnReturn: false })) {
      out += part
      const url = /http:\S+/.exec(out)?.[0]
      if (url) return url
    }
    throw new Error(`no address: ${out}`)
  }

  /** Adds a user whose password is "pass". Permissions are [key, end] to read, and make a role of the user's name. */
  async addUser(user, ...grants) {
    await this.call('v3/auth/user/add', { name: user, password: 'pass' })
    const permissions = grants.filter(Array.isArray)
    if (permissions.length > 0) await this.call('v3/auth/role/add', { name: user })
    for (const [key, end = ''] of permissions)
      await this.call('v3/auth/role/grant', { name: user, perm: { key: b64(key), range_end: b64(end) } })
    for (const role of new Set(grants.map((g) => (Array.isArray(g) ? user : g))))
      await this.call('v3/auth/user/grant', { user, role })
  }

  async tokenOf(name) {
    return (await this.call('v3/auth/authenticate', { name, password: 'pass' })).token
  }

  /** Adds root, enables auth, and makes further calls as root. */
  async enableAuth() {
    await this.addUser('root', 'root')
    await this.call('v3/auth/enable')
    this.token = await this.tokenOf('root')
  }

  async kill(node) {
    node.process.kill('SIGKILL')
    await node.ended
  }

  async stop() {
    for (const { process, ended } of this.consoles) {
      process.kill('SIGINT')
      await ended
    }
    await Promise.all(this.nodes.map((n) => n.process.exitCode === null && n.process.signalCode === null && this.kill(n)))
    await rm(this.dir, { recursive: true, force: true })
  }
}
