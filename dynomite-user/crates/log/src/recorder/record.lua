-- Executes a command of a client's script, and records a write with the observations that its form asks for.
-- A record is a header and the reply in RESP, followed by the command's words, which the datastore converts as it did for the command.
-- The list exists only during a batch of the writer, so a script that is called past the node records nothing.
-- Formatting a number takes longer than most commands.
local dyno_digits = {':-3\r\n', ':-2\r\n', ':-1\r\n', ':0\r\n', ':1\r\n', ':2\r\n', ':3\r\n', ':4\r\n', ':5\r\n', ':6\r\n', ':7\r\n'}
local function dyno_number(value) return dyno_digits[value + 4] or string.format(':%d\r\n', value) end
local function dyno_encode(value)
  local kind = type(value)
  if kind == 'number' then return value > -1e15 and value < 1e15 and dyno_number(value) or string.format(':%.0f\r\n', value) end
  if kind == 'string' then return '$' .. #value .. '\r\n' .. value .. '\r\n' end
  if kind ~= 'table' then return '$-1\r\n' end
  if value.ok then return '+OK\r\n' end
  if value.double then return dyno_encode(tostring(value.double)) end
  local parts = {}
  if value.map then
    for name, part in pairs(value.map) do parts[#parts + 1] = dyno_encode({name, part}) end
  elseif value.set then
    for name in pairs(value.set) do parts[#parts + 1] = dyno_encode(name) end
  else
    for at = 1, #value do parts[at] = dyno_encode(value[at]) end
  end
  return '*' .. #parts .. '\r\n' .. table.concat(parts)
end
-- Datastores cut a stream at different places for `~`, so the limit becomes exact.
local function dyno_exact(...)
  local _, _, first = ...
  if first == '*' then return ... end
  local words, at = {...}, 3
  while type(words[at]) == 'string' and at < 8 and words[at] ~= '*' do
    if words[at] == '~' and string.find(' maxlen minid ', ' ' .. string.lower(words[at - 1]) .. ' ', 1, true) then
      words[at] = '='
      if string.lower(tostring(words[at + 2])) == 'limit' then
        table.remove(words, at + 2)
        table.remove(words, at + 2)
      end
      return unpack(words)
    end
    at = at + 1
  end
  return ...
end
local function dyno_record(header, ...)
  local call = redis.call
  call('SELECT', '@OWN_DATABASE@')
  call('RPUSHX', '@LIST@', header, ...)
  call('SELECT', '@DATABASE@')
end
-- Returns the deadlines of the fields that `effect/fields.rs` observes.
local function dyno_fields(after, words)
  local fields = {words[3]}
  local has_deadlines = redis.REDIS_VERSION_NUM >= 0x70400 or (redis.VALKEY_VERSION_NUM or 0) >= 0x90000
  if after == 'f' then
    local at, step = 3, string.lower(words[1]) == 'hsetex' and 2 or 1
    while at < #words and string.lower(tostring(words[at])) ~= 'fields' do at = at + 1 end
    for number = 1, math.min(tonumber(words[at + 1] or 0) or 0, #words) do
      fields[number] = words[at + 2 + (number - 1) * step]
    end
  end
  local reply = has_deadlines and #fields > 0 and redis.pcall('HPEXPIRETIME', words[2], 'FIELDS', #fields, unpack(fields))
  return reply and not reply.err and reply or {}
end
-- Returns `Execution::numbers`.
local function dyno_numbers(after, words, probes)
  if after ~= 'c' then return dyno_fields(after, words) end
  local counts = {}
  for at, probe in ipairs(probes) do
    counts[at] = 0
    local is_stream = probe >= -1 and redis.call('TYPE', words[at + 1]).ok == 'stream'
    for _, group in ipairs(is_stream and redis.call('XINFO', 'GROUPS', words[at + 1]) or {}) do
      counts[at] = counts[at] + (group.map and group.map.consumers or group[4])
    end
  end
  return counts
end
-- Most writes need no more than a probe of their first key, and their header is made without tables.
local function dyno_write_simply(call, before, ...)
  local _, key = ...
  local kind = type(key)
  local probe = before == '1' and (kind == 'string' or kind == 'number') and redis.call('PEXPIRETIME', key) or -3
  local reply = call(...)
  if type(reply) == 'table' and reply.err then return reply end
  local probes = before == '1' and '*1\r\n' .. dyno_encode(probe) or '*0\r\n'
  dyno_record('*6\r\n' .. dyno_number(select('#', ...)) .. probes .. '$-1\r\n$-1\r\n*0\r\n*0\r\n' .. dyno_encode(reply), ...)
  return reply
end
local function dyno_write(call, before, after, ...)
  if (after == '-' or after == '~') and (before == '1' or before == '0') then return dyno_write_simply(call, before, ...) end
  local words, probes, key, dump, deadline, numbers = {...}, {}, nil, false, false, {}
  for at = 2, before == '*' and #words or math.min(#words, before + 1) do
    local word = words[at]
    probes[at - 1] = (type(word) == 'string' or type(word) == 'number') and redis.call('PEXPIRETIME', word) or -3
  end
  if after == 's' then
    for at = 3, #words - 1 do
      local word = string.lower(tostring(words[at]))
      if word == 'store' or word == 'storedist' then key = words[at + 1] end
    end
    if not key then return call(...) end
  elseif after == 'a' or after == 'f' or after == 'c' then
    numbers = dyno_numbers(after, words, probes)
  elseif after ~= '-' and after ~= '~' then
    key = words[after == '2' and 3 or 2]
  end
  local reply = call(...)
  if type(reply) == 'table' and reply.err then return reply end
  if key then
    deadline = redis.call('PEXPIRETIME', key)
    if after ~= 't' then dump = redis.call('DUMP', key) or false end
  end
  local later = (after == 'f' or after == 'c') and dyno_numbers(after, words, probes) or {}
  dyno_record(dyno_encode({#words, probes, deadline, dump, numbers, later}) .. dyno_encode(reply), ...)
  return reply
end
-- Records each key that the command has changed, as if RESTORE had written it.
local function dyno_changes(call, ...)
  local keys, before = redis.pcall('COMMAND', 'GETKEYSANDFLAGS', ...), {}
  if keys.err then return dyno_write(call, '1', '-', ...) end
  local function read(key) return {redis.call('PEXPIRETIME', key), redis.call('DUMP', key) or false} end
  for at, key in ipairs(keys) do before[at] = not (key[2][1] and key[2][1].ok == 'RO') and read(key[1]) end
  local reply = call(...)
  for at, key in ipairs(keys) do
    local after = before[at] and read(key[1])
    if after and (after[1] ~= before[at][1] or after[2] ~= before[at][2]) then
      dyno_record(dyno_encode({4, {}, after[1], after[2], {}, {}}) .. '+OK\r\n', 'RESTORE', key[1], 0, '')
    end
  end
  return reply
end
local dyno_starts = {@STARTS@}
local function dyno_find(text)
  local options = '@OPTIONS@'
  local _, at = string.find(options, text, 1, true)
  return at and tonumber(string.sub(options, at + 1, at + 1))
end
-- The same as `options::has_unknown`.
local function dyno_has_unknown(name, ...)
  local at = select('#', ...) > 3 and dyno_starts[name]
  while at and type((select(at, ...))) == 'string' and string.find((select(at, ...)), '^%a') do
    local values = dyno_find(' ' .. name .. ':' .. string.lower((select(at, ...))) .. '=')
    if not values or values == 9 then return not values end
    local value = select(at + 1, ...)
    at = at + 1 + values + (values == 1 and (value == '=' or value == '~') and 1 or 0)
  end
  return false
end
-- The names stand in one text for each length, so that a search is short.
local dyno_forms = {@FORMS@}
local function dyno_call(call, ...)
  local name = ...
  if type(name) ~= 'string' then return call(...) end
  local lower, forms = string.lower(name), dyno_forms[#name] or ''
  local _, at = string.find(forms, lower, 1, true)
  if not at or string.byte(forms, at + 1) ~= 61 then return dyno_changes(call, ...) end
  local before = string.sub(forms, at + 2, at + 2)
  if before == 'r' then return call(...) end
  if before == 'x' then error({err = 'ERR Dynomite: a script cannot use ' .. name .. ' with replication: log'}) end
  if dyno_starts[lower] and dyno_has_unknown(lower, ...) then return dyno_changes(call, ...) end
  local after = string.sub(forms, at + 3, at + 3)
  if after == '~' then return dyno_write(call, before, after, dyno_exact(...)) end
  return dyno_write(call, before, after, ...)
end
local dyno_redis = {
  call = function(...) return dyno_call(redis.call, ...) end,
  pcall = function(...) return dyno_call(redis.pcall, ...) end
}
