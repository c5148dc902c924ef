-- Returns for each key a digest of what it holds, whatever its encoding, and the times that read repair has recorded.
-- ARGV[1]: of collections and strings that are longer, only the length and the ends are compared.
-- The datastore serves no client meanwhile, so the script ends after about as many elements: the reply may be for the first keys only.
local max = tonumber(ARGV[1])
local work = 0
local function add(parts, value)
  work = work + 1 + #value / 64
  parts[#parts + 1] = #value .. ':' .. value
end
local function flatten(parts, value)
  if type(value) == 'table' then
    for _, element in ipairs(value) do flatten(parts, element) end
  else
    add(parts, tostring(value))
  end
end
-- Returns the content, and true if that is only a part of it.
local function of(key, kind)
  local parts, is_partial = {}, false
  if kind == 'string' then
    local length = redis.call('STRLEN', key)
    work = work + math.min(length / 64, max)
    if length <= max * 64 then return redis.call('GET', key) end
    return length .. ':' .. redis.call('GETRANGE', key, 0, max) .. redis.call('GETRANGE', key, -max, -1), true
  elseif kind == 'list' then
    local length = redis.call('LLEN', key)
    is_partial = length > max
    if is_partial then
      add(parts, tostring(length))
      flatten(parts, redis.call('LRANGE', key, 0, 9))
      flatten(parts, redis.call('LRANGE', key, -10, -1))
    else
      flatten(parts, redis.call('LRANGE', key, 0, -1))
    end
  elseif kind == 'set' then
    if redis.call('SCARD', key) > max then return tostring(redis.call('SCARD', key)), true end
    flatten(parts, redis.call('SMEMBERS', key))
    table.sort(parts)
  elseif kind == 'hash' then
    if redis.call('HLEN', key) > max then return tostring(redis.call('HLEN', key)), true end
    local all = redis.call('HGETALL', key)
    for n = 1, #all, 2 do add(parts, #all[n] .. ':' .. all[n] .. all[n + 1]) end
    table.sort(parts)
  elseif kind == 'zset' then
    local length = redis.call('ZCARD', key)
    is_partial = length > max
    if is_partial then
      add(parts, tostring(length))
      flatten(parts, redis.call('ZRANGE', key, 0, 9, 'WITHSCORES'))
      flatten(parts, redis.call('ZRANGE', key, -10, -1, 'WITHSCORES'))
    else
      flatten(parts, redis.call('ZRANGE', key, 0, -1, 'WITHSCORES'))
    end
  elseif kind == 'stream' then
    local length = redis.call('XLEN', key)
    add(parts, tostring(length))
    flatten(parts, redis.call('XREVRANGE', key, '+', '-', 'COUNT', math.min(length, max)))
    -- Groups of consumers are left out.
    is_partial = true
  else
    is_partial = true
  end
  return table.concat(parts), is_partial
end
local out = {}
for n, key in ipairs(KEYS) do
  local kind = redis.call('TYPE', key).ok
  local digest = ''
  if kind ~= 'none' then
    local expires = redis.call('PTTL', key) >= 0 and 'e' or 'k'
    local content, is_partial = of(key, kind)
    digest = (is_partial and '~' or '') .. expires .. string.sub(redis.sha1hex(kind .. content), 1, 20)
  end
  local time = 0
  if ARGV[2] == '1' then
    for _, set in ipairs({'._add-set', '._rem-set'}) do
      time = math.max(time, tonumber(redis.call('ZSCORE', set, key) or 0))
    end
  end
  out[n] = digest .. '@' .. string.format('%.0f', time)
  if work >= max then break end
end
return out
