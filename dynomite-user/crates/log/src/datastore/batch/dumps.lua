-- Returns the dumps of keys until they have so many bytes, and 0 for each further key.
local function dumps(room, ...)
  local keys, found = {...}, {}
  room = tonumber(room)
  for at = 1, #keys do
    local dump = room <= 0 and 0 or redis.pcall('DUMP', keys[at])
    found[at], room = dump, room - (type(dump) == 'string' and #dump or 0)
  end
  return found
end
