-- Executes a read, and leaves out what would make its reply long: the long values of a hash, or else the whole reply.
local reply, bytes = redis.call(unpack(ARGV)), 0
for at, text in ipairs(type(reply) == 'table' and reply or {reply or ''}) do
  if ARGV[1] ~= 'HGETALL' then
    bytes = bytes + #text + 16
  elseif #text > 16384 then
    reply[at] = ''
  end
end
return bytes <= 16384 and reply
