-- Adds an entry under the id that another replica has given it. One that comes behind later entries is put in its place.
-- KEYS: key; ARGV: id, number of options, option…, field, value…
local key, id, options = KEYS[1], ARGV[1], tonumber(ARGV[2])
local function add(words, from)
  words[#words + 1] = id
  for at = 3 + options, #ARGV do words[#words + 1] = ARGV[at] end
  return redis.pcall('XADD', key, unpack(words))
end
local reply = add({unpack(ARGV, 3, 2 + options)})
if type(reply) ~= 'table' or not string.find(reply.err, 'smaller', 1, true) then return reply end
local there = redis.call('XRANGE', key, id, id)[1]
if there then
  local is_same = #there[2] == #ARGV - 2 - options
  for at, word in ipairs(there[2]) do is_same = is_same and word == ARGV[2 + options + at] end
  if is_same then return id end
  return redis.error_reply('ERR another entry has the id ' .. id)
end
local later = redis.call('XRANGE', key, id, '+', 'COUNT', 1001)
if #later > 1000 then return reply end
local last, ids = nil, {}
local about = redis.call('XINFO', 'STREAM', key)
for at = 1, #about, 2 do
  if about[at] == 'last-generated-id' then last = about[at + 1] end
end
for at, entry in ipairs(later) do ids[at] = entry[1] end
-- A datastore without XSETID must fail before it deletes anything.
redis.call('XSETID', key, last)
if #ids > 0 then redis.call('XDEL', key, unpack(ids)) end
-- Since Redis 7.2 the last id cannot be set below that of a deleted entry.
redis.pcall('XSETID', key, last, 'MAXDELETEDID', '0-1')
-- Subtracts 1 digit by digit, because Lua rounds large numbers.
local function previous(digits)
  local head, digit, zeros = string.match(digits, '^(%d-)([1-9])(0*)$')
  return head .. (digit - 1) .. string.rep('9', #zeros)
end
local millis, number = string.match(id, '(%d+)-(%d+)')
redis.call('XSETID', key, number == '0' and previous(millis) .. '-18446744073709551615' or millis .. '-' .. previous(number))
add({})
for _, entry in ipairs(later) do redis.call('XADD', key, entry[1], unpack(entry[2])) end
redis.call('XSETID', key, last)
if options > 0 then redis.call('XTRIM', key, unpack(ARGV, 3, 2 + options)) end
return id
