/* Places hot functions together, and cold ones apart. Zig does not accept `-z keep-text-section-prefix`. */
SECTIONS {
  .text.unlikely : { *(.text.unlikely .text.unlikely.*) }
  .text.hot : { *(.text.hot .text.hot.*) }
} INSERT BEFORE .text;
