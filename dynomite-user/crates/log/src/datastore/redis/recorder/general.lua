-- The part of the recorder that most scripts do not need: errors, every form of a write, and forbidden keys.
-- Converts an error as the datastore does. The datastore would name the line of the recorder, which throws it again.
local function dyno_locate(problem)
  local _, own = pcall(error, '', 2)
  local line, located = nil, {}
  for level = 3, 14 do
    local _, place = pcall(error, '', level)
    line = line or place ~= own and tonumber(string.match(place, ':(%d+): $') or '')
  end
  for name, value in pairs(type(problem) == 'table' and problem or {err = 'ERR ' .. tostring(problem)}) do located[name] = value end
  return setmetatable(located, {__newindex = function(_, name, value) rawset(located, name, name == 'line' and line or value) end})
end
-- Datastores cut a stream at different places for `~`, so the limit becomes exact.
local function dyno_exact(...)
  local words, count, at = {...}, select('#', ...), 3
  while type(words[at]) == 'string' and at < 8 and words[at] ~= '*' do
    local limit = words[at] == '~' and string.lower(words[at - 1])
    if limit == 'maxlen' or limit == 'minid' then
      words[at] = '='
      if words[at + 2] ~= '*' and string.lower(tostring(words[at + 2])) == 'limit' then
        -- The datastore replies with the error.
        if not string.find(tostring(words[at + 3]), '^%d+$') then return ... end
        count = count - 2
        for place = at + 2, count do words[place] = words[place + 2] end
      end
      return unpack(words, 1, count)
    end
    at = at + 1
  end
  return ...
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
-- Returns the deadlines of the members that `effect/members.rs` observes.
local function dyno_members(words)
  local key, deadlines = string.lower(words[1]) == 'smove' and 3 or 2, {}
  for at = key + 1, dyno_members_expire() and #words or 0 do
    deadlines[at - key] = redis.pcall('SPEXPIRETIME', words[key], 'MEMBERS', 1, words[at])[1] or -1
  end
  return deadlines
end
-- Returns `Execution::numbers`.
local function dyno_numbers(after, words, probes)
  if after == 'm' then return dyno_members(words) end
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
-- Returns the deadline of a key, or -3 for a word that cannot be one.
local function dyno_probe(word)
  local kind = type(word)
  return (kind == 'string' or kind == 'number') and redis.call('PEXPIRETIME', word) or -3
end
@REMOVED@
@RESULT@
local function dyno_write(call, before, after, ...)
  local record = {false, false, false, ...}
  -- Another replica may not have a key of another shard.
  local may_derive = before == 'd' and #record < 1000 and not (dyno_suspects and dyno_suspects[1])
  if before == 'd' then before = may_derive and '*' or '0' end
  local probes, key, words, numbers = before == '1' and dyno_probe(record[5]), nil, nil, nil
  if before ~= '1' and before ~= '0' then
    probes = {}
    for at = 5, before == '*' and #record or math.min(#record, 6) do probes[at - 4] = dyno_probe(record[at]) end
  end
  if after == 's' then
    for at = 6, #record - 1 do
      local word = string.lower(tostring(record[at]))
      if word == 'store' or word == 'storedist' then key = record[at + 1] end
    end
    if not key then return call(...) end
  elseif after == 'a' or after == 'f' or after == 'c' or after == 'm' then
    words = {...}
    numbers = after ~= 'm' and dyno_numbers(after, words, before == '1' and {probes} or probes)
  elseif after == 'r' then
    record[3] = {false, false, false, false, dyno_removed(...) or false}
  elseif after ~= '-' and after ~= '~' then
    key = record[after == '2' and 6 or 5]
  end
  local reply = call(...)
  if type(reply) == 'table' and reply.err then return reply end
  -- Lua has rounded the amount that this INCREX has added, so the record has the result.
  if after == 't' and type(reply) == 'table' and type(reply[2]) == 'number' and math.abs(reply[2]) >= 2 ^ 53 then
    dyno_record({true, false, {redis.call('PEXPIRETIME', key), redis.call('DUMP', key) or false}, 'RESTORE', key, '0', ''})
    return reply
  elseif may_derive then
    record[3] = {redis.call('PEXPIRETIME', key), dyno_result(key, select(2, ...))}
  elseif key then
    record[3] = {redis.call('PEXPIRETIME', key), after ~= 't' and redis.call('DUMP', key) or false}
  elseif words then
    local later = after ~= 'a' and dyno_numbers(after, words, before == '1' and {probes} or probes)
    record[3] = {false, false, numbers, later}
  end
  record[1], record[2] = reply or false, probes
  dyno_record(record)
  return reply
end
-- `redis.pcall` returns an error, and `redis.call` throws it.
local function dyno_refuse(call, what)
  local refusal = {err = 'ERR Dynomite: a script cannot use ' .. what .. ' with replication: log'}
  return call == redis.pcall and refusal or error(refusal)
end
-- Returns true if the datastore gives a command or its subcommand this flag. The packed flags have it in either protocol.
local function dyno_has_flag(flag, name, first)
  for _, about in ipairs(redis.pcall('COMMAND', 'INFO', name, name .. '|' .. string.sub(tostring(first), 1, 32))) do
    if about and string.find(cmsgpack.pack(about[3]), flag, 1, true) then return true end
  end
end
-- Records each key that the command has changed, as if RESTORE had written it. The flags of the keys do not say which ones
-- may change: XREADGROUP calls its streams read-only.
local function dyno_changes(call, ...)
  if dyno_has_flag('readonly', ...) then return call(...) end
  local keys, before = redis.pcall('COMMAND', 'GETKEYS', ...), {}
  -- Redis 7.0 has another error for a command without arguments.
  if keys.err and (select('#', ...) == 1 or string.find(keys.err, 'no key')) and dyno_has_flag('write', ...) then
    return dyno_refuse(call, ... .. ', which names no key,')
  end
  if keys.err then return dyno_write(call, '1', '-', ...) end
  local function read(key) return {redis.call('PEXPIRETIME', key), redis.call('DUMP', key) or false} end
  for at, key in ipairs(keys) do before[at] = read(key) end
  local reply = call(...)
  for at, key in ipairs(keys) do
    local after = read(key)
    if after[1] ~= before[at][1] or after[1] >= 2 ^ 53 or after[2] ~= before[at][2] then
      dyno_record({true, false, after, 'RESTORE', key, '0', ''})
    elseif reply == 0 and after[1] == -2 and string.find(' delex delifeq ', ' ' .. string.lower((...)) .. ' ', 1, true) then
      -- `effect/misses.rs` treats both commands in the same way.
      dyno_record({false, false, false, 'GETDEL', key})
    end
  end
  return reply
end
-- The same as `options::has_unknown`. The second result is the position behind the options.
local function dyno_has_unknown(at, name, ...)
  local word, value = select(at, ...)
  while type(word) == 'string' and string.find(word, '^%a') do
    local options = '@OPTIONS@'
    local _, found = string.find(options, string.lower(' ' .. name .. ':' .. word .. '='), 1, true)
    local values = found and string.byte(options, found + 1) - 48
    if not values or values == 9 then return not values and select('#', ...) > 2 end
    at = at + 1 + values + (values == 1 and (value == '=' or value == '~') and 1 or 0)
    word, value = select(at, ...)
  end
  return false, at
end
-- Replaces the id `*` at this position of an XADD by one that no other datacenter gives, as `xadd_append.lua` does.
local function dyno_with_id(at, ...)
  local words, own, count = {...}, string.match(dyno_datacenter, '(%d+)/(%d+)')
  if words[at] ~= '*' or type(words[2]) ~= 'string' then return ... end
  local clock, about = redis.call('TIME'), redis.pcall('XINFO', 'STREAM', words[2])
  local millis, number, last = clock[1] * 1000 + math.floor(clock[2] / 1000), 0, about.map and about.map['last-generated-id']
  for field = 1, #about, 2 do
    if about[field] == 'last-generated-id' then last = about[field + 1] end
  end
  local last_millis, last_number = string.match(last or '0-0', '(%d+)-(%d+)')
  if tonumber(last_millis) >= millis then millis, number = last_millis, last_number + 1 end
  if number > 1e13 then return ... end
  words[at] = millis .. '-' .. number + (own - number) % count
  return unpack(words, 1, select('#', ...))
end
-- A script has the numbers of clients. The datastore refuses any other argument.
local function dyno_select(call, name, ...)
  local number = select('#', ...) == 1 and tonumber(string.match(tostring((...)), '^%d+$') or '')
  if not number then return call(name, ...) end
  local reply = call(name, number < @DATABASES@ and number + @FIRST_DATABASE@ or -1)
  if reply.err then return reply end
  if dyno_count > 0 then dyno_pack() end
  dyno_database = number
  return reply
end
-- Does the work of `loadstring` and `load`. The new function gets the same globals as its script.
local function dyno_compile_text(globals, source, name)
  if type(source) == 'function' then
    local parts = {}
    for part in source do
      if part == '' then break end
      parts[#parts + 1] = part
    end
    source, name = table.concat(parts), name or '=(load)'
  end
  local is_valid, problem = loadstring(source, name)
  if not is_valid then return nil, problem end
  local enclosed = 'local redis, server, _G, loadstring, load = ... return function(...) ' .. source .. '\nend'
  return assert(loadstring(enclosed, name or source))(globals.redis, globals.redis, globals, globals.load, globals.load)
end
local function dyno_call(call, name, ...)
  local form = dyno_forms[name]
  if not form then
    if type(name) ~= 'string' then return call(name, ...) end
    local forms = '@FORMS@'
    local _, at = string.find(forms, ' ' .. string.lower(name) .. '=', 1, true)
    if not at then return dyno_changes(call, name, ...) end
    form = string.sub(forms, at + 1, at + 3)
    dyno_forms[name] = form
  end
  local before, after, options = string.match(form, '(.)(.)(.)')
  if before == 'r' then return call(name, ...) end
  if before == 's' then return dyno_select(call, name, ...) end
  if before == 'x' then return dyno_refuse(call, name) end
  if after == '2' and string.lower(name) == 'copy' then
    for _, word in ipairs({select(3, ...)}) do
      if string.lower(tostring(word)) == 'db' then return dyno_refuse(call, 'COPY with DB') end
    end
  end
  if options ~= '-' then
    local has_unknown, at = dyno_has_unknown(string.byte(options) - 48, name, ...)
    if has_unknown then return dyno_changes(call, name, ...) end
    if dyno_datacenter and at and form == '1~2' then
      return dyno_write(call, before, after, dyno_exact(dyno_with_id(at + 1, name, ...)))
    end
  end
  if after == '~' then return dyno_write(call, before, after, dyno_exact(name, ...)) end
  return dyno_write(call, before, after, name, ...)
end
local function dyno_forbids_any(words)
  for _, word in ipairs(words) do
    word = tostring(word)
    if string.find(dyno_forbidden, '$' .. #word .. '\r\n' .. word .. '\r\n', 1, true) then return true end
  end
end
-- SORT also reads the keys that its patterns name.
local function dyno_forbids_pattern(name, _, ...)
  for _, word in ipairs(string.find(string.lower(tostring(name)), '^sort') and {...} or {}) do
    local prefix = string.match(tostring(word), '^(.-)%*')
    if prefix and string.find(dyno_forbidden, '\r\n' .. prefix, 1, true) then return true end
  end
end
-- A script that catches this error gets it again from each later command, and at its end.
local function dyno_check(...)
  if dyno_forbids_any({...}) and dyno_forbids_any(redis.pcall('COMMAND', 'GETKEYS', ...)) or dyno_forbids_pattern(...) then
    dyno_stop = {err = 'ERR @STOPPED@'}
  end
  if dyno_stop then error(dyno_stop) end
end
dyno_built = {locate = dyno_locate, call = dyno_call, check = dyno_check, compile = dyno_compile_text}
