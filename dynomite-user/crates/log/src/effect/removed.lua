-- Returns what LTRIM is about to remove at the head and at the tail, or the members that ZREMRANGEBY… is about to remove.
-- Returns nothing for over 10 000 elements, and for a command that will fail.
local function dyno_removed(name, key, from, to)
  local most, ask, by = 10000, redis.pcall, string.sub(string.lower(name), 10)
  if by == 'byscore' or by == 'bylex' then
    local members = ask('ZRANGE', key, from, to, by, 'LIMIT', 0, most + 1)
    return not members.err and #members <= most and {members, {}}
  end
  local is_list = by == ''
  local length, first, last = ask(is_list and 'LLEN' or 'ZCARD', key), tonumber(from), tonumber(to)
  if type(length) ~= 'number' or not (first and last and first % 1 == 0 and last % 1 == 0) then return end
  first = math.min(length, first < 0 and math.max(0, length + first) or first)
  local behind = math.max(first, math.min(length, last < 0 and length + last + 1 or last + 1))
  local function read(start, stop)
    if start == stop then return {} end
    return ask(is_list and 'LRANGE' or 'ZRANGE', key, string.format('%d', start), string.format('%d', stop - 1))
  end
  if is_list then return first + length - behind <= most and {read(0, first), read(behind, length)} end
  return behind - first <= most and {read(first, behind), {}}
end
