-- Returns for each key a digest of what it holds. A digest does not depend on the encoding, the datastore's version or its
-- locale. It has three parts:
-- 1. '~' if only a part of the content was read, so equal digests are no proof of equal content.
-- 2. 'e' if the key has a time to live, or otherwise 'k'.
-- 3. 20 hex digits of the SHA-1 of its type and content.
-- The digest of a missing key is 'no'.
-- ARGV[1]: of collections with more elements, and of strings that are 64 times as long, only the length and the ends are compared.
-- The datastore serves no client meanwhile, so the script ends after about as many elements: the reply may be for the first keys only.
-- Each call names a read by a literal. Otherwise the nodes of all releases would take the script for a write.
local max = tonumber(ARGV[1])
-- A collection with more bytes is compared like a long one. It is read in growing steps, until that is known.
local BYTES_MAX, STEP_MAX = 2 * 1024 * 1024, 64
local work, bytes = 0, 0
local function text(value)
  if type(value) ~= 'table' then
    value = type(value) == 'number' and string.format('%.17g', value) or value or ''
    work, bytes = work + 1 + #value / 64, bytes + #value
    return #value .. ':' .. (#value > BYTES_MAX and string.sub(value, 1, max) .. string.sub(value, -max) or value)
  end
  local parts = {}
  for at, element in ipairs(value) do parts[at] = text(element) end
  return table.concat(parts)
end
-- The order of the parts does not matter. Sorting them would depend on the locale.
local function unordered(parts)
  local high, low = 0, 0
  for _, part in pairs(parts) do
    local hash = redis.sha1hex(part)
    high, low = high + tonumber(string.sub(hash, 1, 8), 16), low + tonumber(string.sub(hash, 9, 16), 16)
  end
  return string.format('%.0f %.0f', high, low)
end
local function range(key, kind, from, to)
  if kind == 'list' then return text(redis.call('LRANGE', key, from, to)) end
  local all = redis.call('ZRANGE', key, from, to, 'WITHSCORES')
  for at = 2, #all, 2 do all[at] = tonumber(all[at]) end
  return text(all)
end
local function ranges(key, kind, length)
  local parts, from = {}, 0
  while from < length and bytes <= BYTES_MAX do
    local step = math.min(from + 1, STEP_MAX)
    parts[#parts + 1], from = range(key, kind, from, from + step - 1), from + step
  end
  return table.concat(parts)
end
local function scanned(key, kind)
  local parts, cursor, step = {}, '0', 1
  repeat
    local reply = kind == 'set' and redis.call('SSCAN', key, cursor, 'COUNT', step) or redis.call('HSCAN', key, cursor, 'COUNT', step)
    for at = 1, #reply[2], kind == 'set' and 1 or 2 do
      local name = reply[2][at]
      local deadline = kind == 'hash' and more.deadline and more.deadline(key, name) or -1
      local ends = kind == 'set' and more.member_deadline and more.member_deadline(key, name)
      parts[name] = parts[name] or kind == 'set' and text(ends and {name, ends} or name) or text({name, reply[2][at + 1], deadline})
    end
    cursor, step = reply[1], math.min(2 * step, STEP_MAX)
  until cursor == '0' or bytes > BYTES_MAX
  return unordered(parts)
end
-- Returns the content, and true if that is only a part of it.
local function of(key, kind)
  bytes = 0
  if kind == 'string' then
    local length = redis.call('STRLEN', key)
    work = work + math.min(length / 64, max)
    if length > max * 64 then
      return length .. ':' .. redis.call('GETRANGE', key, 0, max) .. redis.call('GETRANGE', key, -max, -1), true
    end
    -- PFCOUNT caches its result in the second eight bytes.
    local value = redis.call('GET', key)
    return string.sub(value, 1, 4) == 'HYLL' and length .. string.sub(value, 1, 8) .. string.sub(value, 17) or value
  elseif kind == 'stream' then
    -- Groups of consumers are left out.
    local parts, last = {text(redis.call('XLEN', key))}, '+'
    while #parts < max and bytes <= BYTES_MAX do
      -- Each step begins with the entry at which the previous one has ended.
      local entries = redis.call('XREVRANGE', key, last, '-', 'COUNT', math.min(#parts + 1, 16))
      if #entries < (last == '+' and 1 or 2) then break end
      for at = last == '+' and 1 or 2, #entries do parts[#parts + 1] = text(entries[at]) end
      last = entries[#entries][1]
    end
    return table.concat(parts), true
  end
  local length = kind == 'list' and redis.call('LLEN', key) or kind == 'zset' and redis.call('ZCARD', key)
  local is_ordered = length
  length = length or kind == 'set' and redis.call('SCARD', key) or kind == 'hash' and redis.call('HLEN', key)
  if not length then
    local parts = more.parts and more.parts(key, kind, max) or {}
    for at, part in ipairs(parts) do parts[at] = text(part) end
    return unordered(bytes <= BYTES_MAX and parts or {}), true
  end
  local content = length <= max and (is_ordered and ranges(key, kind, length) or scanned(key, kind))
  if content and bytes <= BYTES_MAX then return content end
  -- Elements of several megabytes are not read a second time.
  if is_ordered and bytes > 4 * BYTES_MAX then return length .. ':' .. bytes .. string.sub(content, 1, BYTES_MAX), true end
  content, bytes = tostring(length), 0
  for at = 0, is_ordered and 9 or -1 do
    if bytes <= BYTES_MAX then content = content .. range(key, kind, at, at) .. range(key, kind, -1 - at, -1 - at) end
  end
  return content, true
end
local out = {}
for n, key in ipairs(KEYS) do
  local kind = redis.call('TYPE', key).ok
  local digest = 'no'
  if kind ~= 'none' then
    local expires = redis.call('PTTL', key) >= 0 and 'e' or 'k'
    local content, is_partial = of(key, kind)
    digest = (is_partial and '~' or '') .. expires .. string.sub(redis.sha1hex(kind .. content), 1, 20)
  end
  out[n] = digest
  if work >= max then break end
end
return out
