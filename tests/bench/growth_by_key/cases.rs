//! The commands of `bench growth-by-key`, and the keys on which they work.
//!
//! | in a line | stands for |
//! |---|---|
//! | `@name` | the key of this name and of the measured size |
//! | `$n` | a number that no other request has |
//! | `$c` | the client: 0 or 1 |
//! | `$i` | an element that exists, and that the other client does not use |
//! | `$s` | an element that exists, and that the other client uses at the same time |
//! | `$r` | an element that exists, and that no earlier request has removed |
//! | `$dump` | the dump of `@hash` |

/// Each key with the command that adds elements, and the arguments for the element `$`.
pub const KEYS: [(&str, &str, &str); 9] = [
    ("string", "APPEND", "0123456789"),
    ("hash", "HSET", "f$ $"),
    ("list", "RPUSH", "e$"),
    ("set", "SADD", "m$"),
    ("zset", "ZADD", "$ m$"),
    ("lex", "ZADD", "0 m$"),
    ("geo", "GEOADD", "0.$1 $e-4 m$"),
    ("hll", "PFADD", "m$"),
    ("stream", "XADD", "$-1 f v"),
];

/// Follows the elements of `@stream`. All entries are pending in the first group, and none in the second one.
pub const GROUPS: [&str; 3] =
    ["XGROUP CREATE @stream g 0", "XREADGROUP GROUP g c STREAMS @stream >", "XGROUP CREATE @stream unread 0"];

pub struct Case {
    /// It precedes each request, and is not measured.
    pub prepare: Option<&'static str>,
    pub line: &'static str,
    /// Redis itself needs time for each element, so each client sends the command once.
    pub is_linear: bool,
}

pub fn all() -> impl Iterator<Item = Case> {
    let case = |is_linear| {
        move |text: &'static str| match text.trim().split_once("; ") {
            Some((prepare, line)) => Case { prepare: Some(prepare), line, is_linear },
            None => Case { prepare: None, line: text.trim(), is_linear },
        }
    };
    ON_ELEMENTS.lines().map(case(false)).chain(ON_WHOLE_KEYS.lines().map(case(true)))
}

const ON_ELEMENTS: &str = "\
    INCR @counter
    DECR @counter
    INCRBY @counter 2
    DECRBY @counter 2
    INCRBYFLOAT @float 0.5
    APPEND @string x
    SETRANGE @string $i x
    SETBIT @string $i 1
    BITFIELD @string INCRBY u8 #$i 1
    SETNX @string x
    MSETNX @string x @other x
    HSET @hash new$n 1
    HSET @hash f$s $n
    HMSET @hash f$i 1
    HSETNX @hash new$n 1
    HINCRBY @hash f$s 1
    HINCRBYFLOAT @hash f$i 0.5
    HINCRBYFLOAT @hash f$s 0.5
    HDEL @hash f$r
    EVAL return(redis.call('HSET',KEYS[1],ARGV[1],1)) 1 @hash new$n
    LPUSH @list x
    RPUSH @list x
    LPUSHX @list x
    RPUSHX @list x
    LINSERT @list BEFORE x y
    LSET @list $i x
    LREM @list 1 x
    LTRIM @list 1 -1
    LPOP @list
    RPOP @list
    BLPOP @list 1
    BRPOP @list 1
    LMPOP 1 @list LEFT
    BLMPOP 1 1 @list LEFT
    LMOVE @list @list LEFT RIGHT
    BLMOVE @list @taken$c LEFT RIGHT 1
    RPOPLPUSH @list @taken$c
    BRPOPLPUSH @list @list 1
    SADD @set new$n
    SREM @set m$r
    SMOVE @set @moved m$r
    SPOP @set
    ZADD @zset $n new$n
    ZADD @zset GT $n m$s
    ZINCRBY @zset 1 m$i
    ZINCRBY @zset 1 m$s
    ZREM @zset m$r
    ZREMRANGEBYSCORE @zset $r $r
    ZREMRANGEBYRANK @zset 0 0
    ZREMRANGEBYLEX @lex [m$r [m$r
    ZPOPMIN @zset
    ZPOPMAX @zset
    BZPOPMIN @zset 1
    BZPOPMAX @zset 1
    ZMPOP 1 @zset MIN
    BZMPOP 1 1 @zset MAX
    GEOADD @geo 1 1 new$n
    PFADD @hll new$n
    XADD @stream * f v
    XADD @stream MAXLEN 1000000 * f v
    XDEL @stream $r-1
    XTRIM @stream MINID 50
    XREADGROUP GROUP unread c$c COUNT 1 STREAMS @stream >
    XREADGROUP GROUP unread c$c COUNT 1 BLOCK 1 STREAMS @stream >
    XACK @stream g $r-1
    XCLAIM @stream g c$c 0 $i-1
    XAUTOCLAIM @stream g c$c 0 $i-1 COUNT 1
    XGROUP CREATE @stream g$n 0
    XGROUP SETID @stream unread $i-1
    XGROUP CREATECONSUMER @stream g c$n
    XGROUP CREATECONSUMER @stream g c$n; XGROUP DELCONSUMER @stream g c$n
    XGROUP CREATE @stream g$n 0; XGROUP DESTROY @stream g$n
    XSETID @stream 99999999999999-$n
    EXPIRE @hash 100000
    PEXPIRE @hash 100000000
    EXPIREAT @hash 99999999999
    PEXPIREAT @hash 99999999999999
    HSET @hash f$i with-deadline
    PERSIST @hash
    GETEX @counter EX 100000";

const ON_WHOLE_KEYS: &str = "\
    COPY @string @temporary$c; SET @temporary$c x
    COPY @string @temporary$c; SETEX @temporary$c 1000 x
    COPY @string @temporary$c; PSETEX @temporary$c 1000000 x
    COPY @string @temporary$c; MSET @temporary$c x @other x
    COPY @string @temporary$c; GETSET @temporary$c x
    COPY @string @temporary$c; GETDEL @temporary$c
    COPY @hash @temporary$c; DEL @temporary$c
    COPY @hash @temporary$c; UNLINK @temporary$c
    COPY @hash @temporary$c; RENAME @temporary$c @result$c
    COPY @hash @temporary$c; RENAMENX @temporary$c @result$c
    COPY @hash @result$c
    RESTORE @result$c 0 $dump
    BITOP NOT @result$c @string
    SORT @list BY nosort STORE @result$c
    SUNIONSTORE @result$c @set
    SINTERSTORE @result$c @set
    SDIFFSTORE @result$c @set
    ZUNIONSTORE @result$c 1 @zset
    ZINTERSTORE @result$c 1 @zset
    ZDIFFSTORE @result$c 1 @zset
    ZRANGESTORE @result$c @zset 0 -1
    GEOSEARCHSTORE @result$c @geo FROMLONLAT 0 0 BYRADIUS 2000 km
    GEORADIUS @geo 0 0 2000 km STORE @result$c
    GEORADIUSBYMEMBER @geo m1 2000 km STORE @result$c
    PFMERGE @result$c @hll";

/// Follows each of those commands, and is not measured.
pub const CLEAN_UP: &str = "UNLINK @temporary0 @temporary1 @result0 @result1";
