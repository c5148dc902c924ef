-- Moves long replies into a list, from which `spills.rs` fetches them in parts. The list has their bytes in RESP2.
local function size_of(reply)
  if type(reply) ~= 'table' then return 8 + (type(reply) == 'string' and #reply or 0) end
  local size = 8
  for at = 1, #reply do size = size + size_of(reply[at]) end
  return size
end
local function encode(reply, out)
  local kind, at = type(reply), #out
  if kind == 'string' then
    out[at + 1], out[at + 2], out[at + 3] = '$' .. #reply .. '\r\n', reply, '\r\n'
  elseif kind ~= 'table' then
    out[at + 1] = reply and string.format(':%.0f\r\n', reply) or '$-1\r\n'
  elseif reply.err or reply.ok then
    out[at + 1] = (reply.err and '-' .. reply.err or '+' .. reply.ok) .. '\r\n'
  else
    out[at + 1] = '*' .. #reply .. '\r\n'
    for element = 1, #reply do encode(reply[element], out) end
  end
  return out
end
-- Returns the status that stands for the reply: the position of its first part, and its length.
local function move(reply, part, database, list)
  local text, first = table.concat(encode(reply, {})), nil
  redis.call('SELECT', database)
  for at = 1, #text, part do
    local length = redis.call('RPUSH', list, string.sub(text, at, at + part - 1))
    first = first or length - 1
  end
  -- The list ends by itself if the node dies.
  redis.call('EXPIRE', list, 600)
  return {ok = 'dyn_o_mite:spilled ' .. first .. ' ' .. #text}
end
-- The replies that stay have `room` bytes together, apart from the shortest ones.
local function spill(replies, room, part, database, list)
  for at = 1, #replies do
    local size = size_of(replies[at])
    if size > math.max(room, 64) then
      local is_moved, status = pcall(move, replies[at], tonumber(part), database, list)
      replies[at] = is_moved and status or replies[at]
    else
      room = room - size
    end
  end
end
