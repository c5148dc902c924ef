-- Follows a command that has computed `key` from the other keys. Returns its dump, or false if the command is logged instead.
-- A dump needs no source, so it is kept for a small key, and for sources that may expire before another replica reads them,
-- as a whole or in part.
local function dyno_result(key, ...)
  local size = redis.pcall('MEMORY', 'USAGE', key)
  -- The first number is an estimate from a few elements.
  if tonumber(size) and size <= 16384 then size = redis.pcall('MEMORY', 'USAGE', key, 'SAMPLES', 0) end
  local is_logged = tonumber(size) and size > 16384
  for _, one in ipairs({key, ...}) do
    local left = is_logged and redis.call('PTTL', one)
    is_logged = left and (left < 0 or left > 10000)
  end
  if is_logged and dyno_members_expire() then
    -- The datastore only counts the keys whose elements expire. A source that the result has replaced is not among them.
    local counts = redis.pcall('INFO', 'keyspace')
    local has_any = type(counts) ~= 'string' or string.find(counts, 'subexpiry=[1-9]')
    for _, source in ipairs({...}) do
      local kind = redis.call('TYPE', source).ok
      is_logged = is_logged and not (kind == 'set' and has_any or source == key and kind ~= 'string')
    end
  end
  return not is_logged and redis.call('DUMP', key)
end
