// An OpenID Connect issuer on a free loopback port. It grants JWT access tokens for client
// credentials, and prints its URL. The tokens of the client `expired-client` expired an hour ago.
'use strict'

const { generateKeyPairSync } = require('node:crypto')
const { once } = require('node:events')
const { appendFileSync } = require('node:fs')
const { createServer } = require('node:http')
const { pathToFileURL } = require('node:url')

const { OAUTH_SECRET, OIDC_PROVIDER, SECURE_DIR } = process.env

const client = id => ({
  client_id: id,
  client_secret: OAUTH_SECRET,
  grant_types: ['client_credentials'],
  redirect_uris: [],
  response_types: [],
})

function backdate(_context, token, { payload }) {
  if (token.clientId !== 'expired-client') return
  payload.exp = payload.iat - 3600
  payload.iat -= 7200
}

async function main() {
  const { default: Provider } = await import(pathToFileURL(require.resolve(OIDC_PROVIDER)))
  const server = createServer().listen(0, '127.0.0.1')
  await once(server, 'listening')
  const url = `http://127.0.0.1:${server.address().port}`
  const { privateKey } = generateKeyPairSync('rsa', { modulusLength: 2048 })
  const provider = new Provider(url, {
    clients: [client('oauth-client'), client('expired-client')],
    jwks: { keys: [{ ...privateKey.export({ format: 'jwk' }), use: 'sig', alg: 'RS256' }] },
    features: {
      clientCredentials: { enabled: true },
      devInteractions: { enabled: false },
      resourceIndicators: {
        defaultResource: () => 'urn:kafka',
        getResourceServerInfo: () => ({ scope: 'kafka', audience: 'kafka', accessTokenFormat: 'jwt' }),
      },
    },
    formats: { customizers: { jwt: backdate } },
    ttl: { ClientCredentials: 3600 },
  })
  // The node's output must contain neither the payload nor the signature of a token.
  provider.on('grant.success', ({ body }) => {
    appendFileSync(`${SECURE_DIR}/secrets`, `${body.access_token.split('.').slice(1).join('\n')}\n`)
  })
  server.on('request', provider.callback())
  console.log(`issuer ${url}`)
}

main()
