-- The command INSERT has a stream's key, and for each entry the number of its words, its id and its fields. It puts the entries
-- in their places. One whose id is taken, or that is over 1000 places late, is appended under a new id. The reply is an error
-- then, so that the stream is copied to the other replicas. Otherwise it is the number of entries that a group has passed.
local function rank(id)
  local millis, number = string.match(id, '(%d+)-(%d+)')
  return string.rep('0', 20 - #millis) .. millis .. string.rep('0', 20 - #number) .. number
end
local function sort(entries)
  for _, entry in ipairs(entries) do entry.rank = entry.rank or rank(entry[1]) end
  table.sort(entries, function(one, other) return one.rank < other.rank end)
end
local function describe(key)
  local about, list = {}, redis.call('XINFO', 'STREAM', key)
  for at = 1, #list, 2 do about[list[at]] = list[at + 1] end
  return about
end
-- Replaces the stream's last entries, which have these ids.
local function rewrite(key, ids, entries)
  local about = describe(key)
  local last = about['last-generated-id']
  -- A datastore without XSETID must fail before it deletes anything.
  redis.call('XSETID', key, last)
  if #ids > 0 then redis.call('XDEL', key, unpack(ids)) end
  local top = redis.call('XREVRANGE', key, '+', '-', 'COUNT', 1)[1]
  redis.call('XSETID', key, last, 'MAXDELETEDID', '0-1')
  redis.call('XSETID', key, top and top[1] or '0-1')
  sort(entries)
  for _, entry in ipairs(entries) do redis.call('XADD', key, entry[1], unpack(entry[2])) end
  if rank(last) < entries[#entries].rank then last = entries[#entries][1] end
  redis.call('XSETID', key, last, 'ENTRIESADDED', string.format('%.0f', about['entries-added'] + #entries - #ids),
    'MAXDELETEDID', about['max-deleted-entry-id'])
end
local function count_passed(key, entries)
  local position, count = '', 0
  for _, group in ipairs(redis.pcall('XINFO', 'GROUPS', key)) do
    local last_delivered = rank(group[8])
    if last_delivered > position then position = last_delivered end
  end
  while count < #entries and entries[count + 1].rank <= position do count = count + 1 end
  return count
end
local function insert(key, at, last)
  local late = {}
  while at <= last do
    local entry = {ARGV[at + 1], {unpack(ARGV, at + 2, at + ARGV[at])}}
    local reply = #late == 0 and redis.pcall('XADD', key, entry[1], unpack(entry[2]))
    if type(reply) == 'table' and not string.find(reply.err, 'smaller', 1, true) then return reply end
    if type(reply) ~= 'string' then late[#late + 1] = entry end
    at = at + ARGV[at] + 1
  end
  if #late == 0 then return 0 end
  sort(late)
  local floor, ids, is_taken, merged, displaced = rank('0-1'), {}, {}, {}, {}
  for place, entry in ipairs(redis.call('XREVRANGE', key, '+', late[1][1], 'COUNT', 1001)) do
    -- `unpack` is limited to about 8000 values.
    if place > 1000 or #entry[2] > 7000 or entry[1] == '0-1' then
      floor = rank(entry[1])
      break
    end
    ids[place], merged[place], is_taken[entry[1]] = entry[1], entry, true
  end
  for _, entry in ipairs(late) do
    table.insert(entry.rank > floor and not is_taken[entry[1]] and merged or displaced, entry)
    is_taken[entry[1]] = true
  end
  if #merged > #ids then rewrite(key, ids, merged) end
  -- The next free id leaves room for the entries that follow in the log. The present time would exceed those of a backlog.
  local next_id = #displaced > 0 and string.match(describe(key)['last-generated-id'], '%d+') .. '-*'
  for _, entry in ipairs(displaced) do redis.call('XADD', key, next_id, unpack(entry[2])) end
  return #displaced == 0 and count_passed(key, late) or {err = 'ERR the entry has another id'}
end
