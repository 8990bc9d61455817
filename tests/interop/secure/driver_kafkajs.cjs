// kafkajs against the secured node.
'use strict'

const assert = require('node:assert/strict')
const { randomUUID } = require('node:crypto')
const { readFileSync } = require('node:fs')
const { setTimeout: delay } = require('node:timers/promises')
const tls = require('node:tls')
const { Kafka, logLevel } = require('kafkajs')

const { env } = process
const file = name => readFileSync(`${env.SECURE_DIR}/${name}`)
const unique = () => `app-${randomUUID()}`
const VALUES = Array.from({ length: 200 }, (_, index) => `record ${index}`)
const USERS = {
  plain: { username: 'plain-user', password: env.PLAIN_PASSWORD },
  'scram-sha-256': { username: 'scram-user', password: env.SCRAM_PASSWORD },
  'scram-sha-512': { username: 'scram-user', password: env.SCRAM_PASSWORD },
}
const open = []

const client = options => new Kafka({
  brokers: [env.SASL_BOOTSTRAP],
  ssl: { ca: file('ca.crt') },
  connectionTimeout: 30000,
  logLevel: logLevel.NOTHING,
  ...options,
})

const certificate = name => ({
  brokers: [env.SSL_BOOTSTRAP],
  ssl: { ca: file('ca.crt'), cert: file(`${name}.crt`), key: file(`${name}.key`) },
})

const bearer = id => ({
  mechanism: 'oauthbearer',
  oauthBearerProvider: async () => {
    const response = await fetch(`${env.ISSUER}/token`, {
      method: 'POST',
      headers: { authorization: `Basic ${btoa(`${id}:${env.OAUTH_SECRET}`)}` },
      body: new URLSearchParams({ grant_type: 'client_credentials', scope: 'kafka' }),
    })
    return { value: (await response.json()).access_token }
  },
})

async function connected(part) {
  open.push(part)
  await part.connect()
  return part
}

async function until(condition, what) {
  const deadline = Date.now() + 90000
  while (!(await condition())) {
    assert(Date.now() < deadline, `timed out waiting for ${what}`)
    await delay(50)
  }
}

async function roundTrip(options) {
  const kafka = client(options)
  const topic = unique()
  const producer = await connected(kafka.producer())
  await producer.send({ topic, messages: VALUES.map(value => ({ value })) })
  const consumer = await connected(kafka.consumer({ groupId: topic, maxWaitTimeInMs: 100 }))
  const values = []
  await consumer.subscribe({ topic, fromBeginning: true })
  await consumer.run({ eachMessage: async ({ message }) => values.push(message.value.toString()) })
  await until(() => values.length >= VALUES.length, 'all records')
  assert.deepEqual(values, VALUES)
  const admin = await connected(kafka.admin())
  await until(async () => {
    const [{ partitions }] = await admin.fetchOffsets({ groupId: topic, topics: [topic] })
    return partitions[0].offset === String(VALUES.length)
  }, 'the committed offset')
}

const rejected = (options, message) =>
  assert.rejects(connected(client({ ...options, retry: { retries: 0 } }).admin()), { message })

async function reauthenticates() {
  let logins = 0
  let connections = 0
  const { mechanism, oauthBearerProvider } = bearer('oauth-client')
  const kafka = client({
    brokers: [env.REAUTH_BOOTSTRAP],
    reauthenticationThreshold: env.REAUTH_MS / 2,
    sasl: { mechanism, oauthBearerProvider: () => { logins += 1; return oauthBearerProvider() } },
    socketFactory: ({ host, port, ssl, onConnect }) => {
      connections += 1
      return tls.connect({ host, port, ...ssl }, onConnect)
    },
  })
  const producer = await connected(kafka.producer())
  const topic = unique()
  await until(async () => {
    await producer.send({ topic, messages: [{ value: 'value' }] })
    return logins >= connections + 2
  }, 'two logins on open connections')
}

const checks = {
  'produces and consumes with a client certificate': () => roundTrip(certificate('certificate-user')),
  'produces and consumes with oauthbearer': () => roundTrip({ sasl: bearer('oauth-client') }),
  'reports a client certificate from a foreign CA': () => rejected(certificate('foreign-user'), /alert/),
  're-authenticates': reauthenticates,
}
for (const [mechanism, user] of Object.entries(USERS)) {
  checks[`produces and consumes with ${mechanism}`] = () => roundTrip({ sasl: { mechanism, ...user } })
  checks[`reports a wrong ${mechanism} password`] = () =>
    rejected({ sasl: { mechanism, ...user, password: env.WRONG_PASSWORD } }, /failed: Authentication failed/)
}
// Kafka sends an error challenge, which this client takes for a success.
if (env.SYSTEM !== 'kafka') {
  checks['reports an expired token'] = () => rejected({ sasl: bearer('expired-client') }, /invalid_token/)
}

async function main() {
  let failed = 0
  for (const [name, check] of Object.entries(checks)) {
    try {
      await check()
      console.log(`ok   kafkajs: ${name}`)
    } catch (error) {
      failed += 1
      console.log(`FAIL kafkajs: ${name}: ${error.stack}`)
    }
    for (const part of open.splice(0).reverse()) await part.disconnect().catch(() => {})
  }
  console.log(`kafkajs: ${Object.keys(checks).length - failed} passed, ${failed} failed`)
  process.exit(failed ? 1 : 0)
}

main()
