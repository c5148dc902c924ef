// ioredis finds its node through Sentinel's protocol, and increments a counter until the key `stop` exists.
const Redis = require('ioredis')

const nodes = process.argv.slice(2).map((word) => word.split(':')).map(([host, port]) => ({ host, port: Number(port) }))

async function main () {
  const client = new Redis({ sentinels: nodes, name: 'mymaster', failoverDetector: true })
  client.on('error', (error) => console.error(error.message))
  await client.ping()
  console.log('begun')
  let [done, errors] = [0, 0]
  for (const deadline = Date.now() + 60000; Date.now() < deadline;) {
    try {
      await client.incr('n')
      done++
      if (await client.get('stop')) break
    } catch (error) {
      console.error(error)
      errors++
    }
  }
  console.log(`${done} ${errors}`)
  process.exit(0)
}

main().catch((error) => {
  console.error(error)
  process.exit(1)
})
