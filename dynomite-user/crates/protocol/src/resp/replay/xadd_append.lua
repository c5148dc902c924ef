-- Adds an entry with an id that no other datacenter gives at the same time: their numbers have different remainders.
-- KEYS: key; ARGV: number of datacenters, own remainder, place of the id, argument…
local key, count, own, place = KEYS[1], tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
local clock = redis.call('TIME')
local millis, number = string.format('%.0f', clock[1] * 1000 + math.floor(clock[2] / 1000)), 0
local about = redis.pcall('XINFO', 'STREAM', key)
for at = 1, #about, 2 do
  if about[at] == 'last-generated-id' then
    local last, last_number = string.match(about[at + 1], '(%d+)-(%d+)')
    if tonumber(last) >= tonumber(millis) then millis, number = last, last_number + 1 end
  end
end
-- Lua would round a greater number, so the datastore chooses that one.
if number < 2 ^ 52 then ARGV[3 + place] = string.format('%s-%.0f', millis, number + (own - number) % count) end
return redis.pcall('XADD', key, unpack(ARGV, 4))
