-- Precedes `digest.lua` where EVAL_RO is used: the parts of a digest that need commands beyond those of Redis 7.0.
local more = {}
if redis.REDIS_VERSION_NUM >= 0x70400 or (redis.VALKEY_VERSION_NUM or 0) >= 0x90000 then
  more.deadline = function(key, field) return redis.call('HPEXPIRETIME', key, 'FIELDS', 1, field)[1] end
end
if pcall(redis.acl_check_cmd, 'SPEXPIRETIME', '', 'MEMBERS', 1, '') then
  -- Returns the deadline of a set's member, if it has one.
  more.member_deadline = function(key, member)
    local deadline = redis.call('SPEXPIRETIME', key, 'MEMBERS', 1, member)[1]
    return deadline >= 0 and deadline
  end
end
-- Returns the parts of a value of any other type, whose order does not matter. A large value has none.
more.parts = function(key, kind, max)
  local memory, parts = redis.pcall('MEMORY', 'USAGE', key), {}
  if type(memory) == 'number' and memory > 16 * 1024 * 1024 then return parts end
  if kind == 'vectorset' then
    -- The links between the vectors are random.
    local length = redis.call('VCARD', key)
    for at, name in ipairs(length <= max and redis.call('VRANDMEMBER', key, length) or {}) do
      parts[at] = {name, redis.call('VEMB', key, name, 'RAW')[2], redis.call('VGETATTR', key, name)}
    end
  elseif kind == 'array' then
    parts[1] = redis.call('ARSCAN', key, 0, '18446744073709551614', 'LIMIT', max)
  else
    -- The dump of a module's type, such as JSON, ends with the datastore's version and a checksum.
    parts[1] = string.sub(redis.call('DUMP', key), 1, -11)
  end
  return parts
end
