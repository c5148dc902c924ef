-- Executes a command of a client's script, and records a write with the observations that its form asks for.
-- `records.rs` describes a record. `dyno_forms` holds the forms of the commands that the script's text names.
-- The list exists only during a batch of the writer, so a script that is called past the node records nothing.
local dyno_records, dyno_count, dyno_elements, dyno_built, dyno_forbidden, dyno_datacenter, dyno_suspects, dyno_stop
-- The database that the script has selected.
local dyno_database
-- Moves the records into the elements for the list.
local function dyno_pack()
  local type, records, elements = type, dyno_records, dyno_elements
  local first = #elements + 1
  elements[first] = ''
  for number = 1, dyno_count do
    local record = records[number]
    for at = 5, #record do
      local word = record[at]
      -- Every datastore writes a whole number as its digits, unless it is very large, has many zeros, or is -0.
      if type(word) == 'number' and not (word % 1 == 0 and word * word < 1e30 and (word % 1e6 ~= 0 or 1 / word > 1)) then
        elements[#elements + 1], record[at] = word, true
      end
    end
  end
  if dyno_database then table.insert(records, 1, dyno_database) end
  elements[first] = cmsgpack.pack(records)
  dyno_records, dyno_count = {}, 0
end
local function dyno_record(record)
  local reply = record[1]
  local is_table = type(reply) == 'table'
  dyno_count = dyno_count + 1
  dyno_records[dyno_count] = record
  if is_table and reply.ok then record[1], is_table = true, false end
  -- The script may change a table that it gets as a reply.
  if is_table or dyno_count == 256 then dyno_pack() end
end
@MEMBERS@
-- A script makes all its functions anew at each call, so those of `general.lua` are made on demand.
local function dyno_general()
  if not dyno_built then
@GENERAL@
  end
  return dyno_built
end
@OWNERS_FUNCTION@
local dyno_check_owners
-- Runs a script, and pushes its records at once, also after an error. The SELECT of a script ends with it.
local function dyno_run(keys, arguments, script)
  dyno_records, dyno_count, dyno_elements, dyno_stop, dyno_database = {}, 0, {}, nil, nil
  dyno_forbidden = arguments[#arguments] == '@FORBIDS@' and table.remove(arguments) and table.remove(arguments)
  dyno_datacenter = arguments[#arguments] == '@DATACENTER@' and table.remove(arguments) and table.remove(arguments)
  dyno_check_owners, dyno_suspects = nil, nil
  if arguments[#arguments] == '@OWNERS@' and table.remove(arguments) then
    dyno_check_owners, dyno_suspects = dyno_owners(table.remove(arguments), keys)
  end
  local is_done, result = xpcall(script, function(problem) return dyno_general().locate(problem) end)
  if dyno_count > 0 then dyno_pack() end
  local elements, count = dyno_elements, #dyno_elements
  dyno_elements = nil
  if count > 0 then redis.call('SELECT', '@OWN_DATABASE@') end
  -- `unpack` is limited to about 8000 values.
  for at = 1, count, 4000 do redis.call('RPUSHX', '@LIST@', unpack(elements, at, count < at + 4000 and count or at + 3999)) end
  -- The datastore refuses this in a read-only script.
  if dyno_suspects and dyno_suspects[1] then
    redis.call('SELECT', '@OWN_DATABASE@')
    redis.pcall('RPUSHX', '@LIST@', '\193' .. table.concat(dyno_suspects))
  end
  if dyno_stop then return dyno_stop end
  if not is_done then error(result, 0) end
  return result
end
-- Returns what a script gets for `redis.call` or `redis.pcall`. It leaves all but the most common forms to `general.lua`.
local function dyno_recording(throws)
  return function(...)
    local ask, name, key, first, second, _, fourth = redis.call, ...
    local call, form = throws and ask or redis.pcall, dyno_forms[name]
    if dyno_forbidden then dyno_general().check(...) end
    local refusal = dyno_check_owners and dyno_check_owners(...)
    if refusal then return throws and error(refusal) or refusal end
    if form == 'r--' or name == nil then return call(...) end
    local probe, reply, record
    if type(key) ~= 'string' or dyno_datacenter and form == '1~2' then
      return dyno_general().call(call, ...)
    elseif form == '1--' or form == '1~2' and first == '*' or form == '1-2' and tonumber(first or '')
      or form == '1a-' and redis.REDIS_VERSION_NUM < 0x70400 and not redis.VALKEY_VERSION_NUM
      or form == '1m-' and not dyno_members_expire() then
      probe, reply = ask('PEXPIRETIME', key), call(...)
    elseif first == 'MAXLEN' and second == '~' and (form == '1~2' and fourth == '*' or form == '1~-' and not fourth) then
      probe, reply = ask('PEXPIRETIME', key), call(name, key, first, '=', select(5, ...))
      record = {reply, probe, false, ...}
      record[7] = '='
    elseif form == '2--' and type(first) == 'string' then
      probe, reply = {ask('PEXPIRETIME', key), ask('PEXPIRETIME', first)}, call(...)
    elseif form == '0--' or form == '0t3' and not second then
      probe, reply = false, call(...)
    elseif form == '0t3' and (second == 'PX' or second == 'EX') and not fourth then
      reply = call(...)
      record = {reply, false, {ask('PEXPIRETIME', key)}, ...}
    else
      return dyno_general().call(call, ...)
    end
    if throws or type(reply) ~= 'table' or not reply.err then dyno_record(record or {reply or false, probe, false, ...}) end
    return reply
  end
end
local dyno_redis = {call = dyno_recording(true), pcall = dyno_recording(false)}
-- A script gets these instead of every name by which it could reach the datastore past the recorder.
local dyno_globals
local function dyno_load(source, name) return dyno_general().compile(dyno_globals, source, name) end
dyno_globals = {redis = dyno_redis, server = dyno_redis, loadstring = dyno_load, load = dyno_load}
