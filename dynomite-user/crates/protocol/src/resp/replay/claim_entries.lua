-- Gives entries to the consumer that another replica has given them to. Returns how many of them are there already.
-- KEYS: stream…; ARGV: group, consumer, 1 if no XACK will follow, and for each stream the number of entries, id…
local at, count = 4, 0
for _, key in ipairs(KEYS) do
  local last = at + tonumber(ARGV[at])
  for place = at + 1, last do
    local id = ARGV[place]
    local given = redis.call('XCLAIM', key, ARGV[1], ARGV[2], 0, id, 'FORCE', 'JUSTID', 'LASTID', id)
    if ARGV[3] == '1' then redis.call('XACK', key, ARGV[1], id) end
    count = count + #given
  end
  at = last + 1
end
return count
