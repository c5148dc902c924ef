-- Executes a command of a client's script, and records a write with the observations that its form asks for.
-- A record is a header in RESP followed by the command's words, which the datastore converts as it did for the command.
-- The list exists only during a batch of the writer, so a script that is called past the node records nothing.
local function dyno_encode(value)
  local kind = type(value)
  if kind == 'number' then return string.format(':%.0f\r\n', value) end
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
  local words, at = {...}, 3
  while type(words[at]) == 'string' and at < 7 and words[at] ~= '*' do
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
local function dyno_write(call, before, after, ...)
  local words, probes, key, dump, deadline = {...}, {}, nil, false, false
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
  elseif after ~= '-' and after ~= '~' then
    key = words[after == '2' and 3 or 2]
  end
  local reply = call(...)
  if type(reply) == 'table' and reply.err then return reply end
  if key then
    deadline = redis.call('PEXPIRETIME', key)
    if after ~= 't' then dump = redis.call('DUMP', key) or false end
  end
  local header = dyno_encode({#words, probes, deadline, dump, dyno_encode(reply)})
  redis.call('SELECT', @OWN_DATABASE@)
  redis.call('RPUSHX', '@LIST@', header, ...)
  redis.call('SELECT', @DATABASE@)
  return reply
end
local function dyno_call(call, ...)
  local name, forms = ..., '@FORMS@'
  if type(name) ~= 'string' then return call(...) end
  local _, at = string.find(forms, ' ' .. string.lower(name) .. '=', 1, true)
  local before, after = '1', '-'
  if at then before, after = string.sub(forms, at + 1, at + 1), string.sub(forms, at + 2, at + 2) end
  if before == 'r' then return call(...) end
  if before == 'x' then error({err = 'ERR Dynomite: a script cannot use ' .. name .. ' with replication: log'}) end
  if after == '~' then return dyno_write(call, before, after, dyno_exact(...)) end
  return dyno_write(call, before, after, ...)
end
local dyno_redis = {
  call = function(...) return dyno_call(redis.call, ...) end,
  pcall = function(...) return dyno_call(redis.pcall, ...) end
}
