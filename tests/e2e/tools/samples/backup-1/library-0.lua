#!lua name=l
redis.register_function('f', function(k) return redis.call('INCR', k[1]) end)