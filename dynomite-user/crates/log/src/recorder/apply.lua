#!lua flags=allow-oom
-- Executes commands, also when the datastore is out of memory. Returns their replies.
-- ARGV: for each command the number of its words, and the words.
-- An XADD that comes behind later entries is put in its place. If its id is taken, or it is over 1000 places late, the entry is
-- appended under a new id. The reply is an error then, so that the stream is copied to the other replicas.
local function insert(key, id, ...)
  local later = redis.call('XRANGE', key, id, '+', 'COUNT', 1001)
  if #later > 1000 or later[1] and later[1][1] == id then
    redis.call('XADD', key, '*', ...)
    return {err = 'ERR the entry has another id'}
  end
  local about, list = {}, redis.call('XINFO', 'STREAM', key)
  for at = 1, #list, 2 do about[list[at]] = list[at + 1] end
  for _, entry in ipairs(later) do redis.call('XDEL', key, entry[1]) end
  local millis, number = string.match(id, '(%d+)-(%d+)')
  local before = string.format('%s-%.0f', millis, number - 1)
  if number == '0' then before = string.format('%.0f-18446744073709551615', millis - 1) end
  redis.call('XSETID', key, about['last-generated-id'], 'MAXDELETEDID', '0-1')
  redis.pcall('XSETID', key, before)
  local reply = redis.pcall('XADD', key, id, ...)
  for _, entry in ipairs(later) do redis.call('XADD', key, entry[1], unpack(entry[2])) end
  redis.call('XSETID', key, about['last-generated-id'], 'ENTRIESADDED', about['entries-added'] + 1,
    'MAXDELETEDID', about['max-deleted-entry-id'])
  if type(reply) == 'table' then redis.call('XADD', key, '*', ...) end
  return reply
end
local function execute(name, ...)
  local reply = redis.pcall(name, ...)
  local is_late = name == 'XADD' and type(reply) == 'table' and string.find(reply.err, 'smaller', 1, true)
  return is_late and insert(...) or reply
end
local replies, at = {}, 1
while at <= #ARGV do
  local last = at + ARGV[at]
  local is_done, reply = pcall(function() return execute(unpack(ARGV, at + 1, last)) end)
  if not is_done then reply = {err = 'ERR the command cannot be executed in a script'} end
  replies[#replies + 1], at = reply, last + 1
end
return replies
